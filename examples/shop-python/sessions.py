"""Recognises customers and the staff by signed cookies. This stands in for your login."""

import hashlib
import hmac
from typing import Annotated
from uuid import uuid4

from fastapi import Depends, HTTPException, Request, Response
from itsdangerous import BadSignature, TimestampSigner

from dependencies import settings_of

SECONDS_OF_COOKIE = {"customer": 365 * 86_400, "staff": 8 * 3_600}


async def customer_of(request: Request) -> str:
    """A new visitor gets a new id."""
    return read_cookie(request, "customer") or str(uuid4())


Customer = Annotated[str, Depends(customer_of)]


def remember_customer(request: Request, response: Response, customer: str) -> None:
    write_cookie(request, response, "customer", customer)


def sign_in_staff(request: Request, response: Response, password: str) -> None:
    if not hmac.compare_digest(password.encode(), settings_of(request).staff_password.encode()):
        raise HTTPException(403, "the password is wrong")
    write_cookie(request, response, "staff", "yes")


def sign_out_staff(response: Response) -> None:
    response.delete_cookie("staff")


async def require_staff(request: Request) -> None:
    if not read_cookie(request, "staff"):
        raise HTTPException(303, "sign in first", {"location": "/staff/login"})


def read_cookie(request: Request, name: str) -> str | None:
    try:
        value: bytes = signer_of(request, name).unsign(request.cookies.get(name, ""), SECONDS_OF_COOKIE[name])
    except BadSignature:
        return None
    return value.decode()


def write_cookie(request: Request, response: Response, name: str, value: str) -> None:
    signed = signer_of(request, name).sign(value).decode()
    is_https = request.url.scheme == "https"
    response.set_cookie(name, signed, SECONDS_OF_COOKIE[name], secure=is_https, httponly=True, samesite="lax")


def signer_of(request: Request, name: str) -> TimestampSigner:
    """No cookie passes for the other one, and a new password ends all sessions of the staff."""
    settings = settings_of(request)
    salt = f"staff:{settings.staff_password}" if name == "staff" else name
    return TimestampSigner(settings.cookie_key, salt, digest_method=hashlib.sha256)
