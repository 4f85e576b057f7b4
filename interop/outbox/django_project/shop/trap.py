"""No worker may import this."""

from django.conf import settings

(settings.HOME / "trapped").touch()
