"""An archive script, and a reader for the slices that it keeps."""

import struct
from pathlib import Path

from server.protocol import stan_pb2 as pb

SCRIPT = """#!/bin/sh
set -e
[ -z "$NATS_STREAMING_ENCRYPTION_KEY" ]
mkdir -p "$TARGET/$1"
mv "$2" "$3" "$TARGET/$1"
echo "took $1"
"""


def archived(folder: Path) -> list[tuple[int, bytes]]:
    """Return the sequences and payloads of the archived messages, in file order."""
    found = []
    for index in sorted(folder.glob("msgs.*.idx.bak"), key=lambda path: int(path.name.split(".")[1])):
        data = Path(str(index).replace(".idx.", ".dat.")).read_bytes()
        for seq, offset, timestamp, size in struct.iter_unpack("<QQqI", index.read_bytes()):
            assert data[offset : offset + 4] == struct.pack("<I", size)
            message = pb.MsgProto.FromString(data[offset + 4 : offset + 4 + size])
            assert (message.sequence, message.timestamp, message.subject) == (seq, timestamp, folder.name)
            found.append((seq, message.data))
    return found


def numbered(last: int) -> list[tuple[int, bytes]]:
    """Return the expected result of `archived` for messages 1 to `last`."""
    return [(number, b"%d" % number) for number in range(1, last + 1)]
