"""Tells a refused address from an outage of the mail service. Adapt this file if you do not use smtplib."""

import re
from smtplib import SMTPDataError, SMTPNotSupportedError, SMTPRecipientsRefused, SMTPResponseException

# Many servers refuse a login or a sender only in their reply to the recipient.
ABOUT_THE_SHOP = r"(?i)^(503|53\d)|\b5\.1\.[78]\b|\b(sender|client host|authenticat|relay(?! recipient))"
PLAIN_ADDRESS = r"[A-Za-z0-9_.+-]+@[A-Za-z0-9.-]+"
# The packages smtplib and email raise these for some addresses that are malformed, or not in ASCII.
WRITING_ERRORS = (SMTPNotSupportedError, AttributeError, IndexError, TypeError, ValueError)


def is_refused_address(error: Exception, address: str) -> bool:
    if isinstance(error, WRITING_ERRORS) and not re.fullmatch(PLAIN_ADDRESS, address):
        return True
    # A customer chooses the words in an address, so they must not count.
    reply = re.sub(r"<[^>]*>|[^\s@]*@\S*", "", reply_of(error))
    if re.search(ABOUT_THE_SHOP, reply):
        return False
    if isinstance(error, SMTPRecipientsRefused):
        # Without recipients, smtplib has found no valid address.
        return not error.recipients or reply.startswith("5")
    if isinstance(error, SMTPDataError):
        # Some servers look for the mailbox only when they have the text.
        return re.match(r"5\d\d 5\.(1\.[1-3]|2\.[12])\b", reply) is not None
    if isinstance(error, SMTPResponseException):
        return False
    # Without a command, only the codes for a malformed, unknown or full mailbox count.
    return re.match(r"(501|55[0-3])\b", reply) is not None


def codes_of(error: Exception) -> str:
    """The parts of an error that cannot contain an address, such as "SMTPAuthenticationError 535 5.7.8"."""
    name = type(error).__name__
    status = re.match(r"[45]\d\d\b([ -][45]\.\d+\.\d+\b)?", reply_of(error))
    return f"{name} {status[0]}" if status else name


def reply_of(error: Exception) -> str:
    text: bytes | str
    if isinstance(error, SMTPRecipientsRefused) and error.recipients:
        code, text = next(iter(error.recipients.values()))
    elif isinstance(error, SMTPResponseException):
        code, text = error.smtp_code, error.smtp_error
    else:
        return str(error)
    return f"{code} {text.decode(errors='replace') if isinstance(text, bytes) else text}"
