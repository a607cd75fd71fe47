"""Encodes fields of Protobuf."""


def field(number: int, content: bytes) -> bytes:
    """A string, bytes or a message, with a number below 16."""
    head, length = [number << 3 | 2], len(content)
    while length > 0x7F:
        head.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*head, length]) + content
