"""The errors of an export, and how they are shown."""

import re

# Attempts to upload a file; they take about 5 minutes. Each follows a successful request to the
# server, so only its artifact store can be unreachable.
MAX_UPLOAD_ATTEMPTS = 15


class RetryError(Exception):
    pass


class ExportError(Exception):
    """Ends the exporter with its message."""


def describe(error: Exception) -> str:
    """The error's message without secrets: no passwords or signatures in URLs, and no response body
    that may quote them.
    """
    message, _, _ = str(error).partition("Response text:")
    return re.sub(r"(?<=://)[^/\s]*@|\?\S+", "", message)
