"""The path under which earlier releases have the classes of deliveries."""

from .reactions.deliveries import Body, Delivery, Gap, Headers, OnExpired

__all__ = ["Body", "Delivery", "Gap", "Headers", "OnExpired"]
