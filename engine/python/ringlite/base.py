"""Makes "ringlite" a Django ENGINE, which django-environ derives from a ringlite:// URL."""

from .django.base import DatabaseWrapper

__all__ = ["DatabaseWrapper"]
