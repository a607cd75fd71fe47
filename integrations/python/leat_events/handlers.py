"""The path under which earlier releases have the classes of handlers."""

from .reactions.handlers import AsgiHandler, DjangoHandler, LambdaHandler, SqsHandler, WsgiHandler

__all__ = ["AsgiHandler", "DjangoHandler", "LambdaHandler", "SqsHandler", "WsgiHandler"]
