#!/bin/sh
# The entry point of the drop-in image. The command is a program to run, as in the original's Alpine image, or else the
# server's arguments, as in its scratch image.
if busybox which -- "${1-}" >/dev/null; then
    exec "$@"
fi
exec /nats-streaming-server "$@"
