"""The STAN wire protocol: protobuf messages, subjects, naming rules and the exact error texts."""
