"""A NATS message as request handlers receive it."""


class Message:
    """A client request, a reply to a server request, or a NATS status message.

    Publishes and acks are parsed without creating a `Message`, for speed.
    """

    def __init__(self, sid: int, subject: bytes, reply: bytes, headers: bytes, payload: bytes) -> None:
        self.sid: int = sid
        self.subject: bytes = subject
        self.reply: bytes = reply
        self.headers: bytes = headers
        self.payload: bytes = payload
