"""Mends JSON that has half of a character."""

import re

# An escaped backslash, a whole pair of surrogates, or else a single one.
ESCAPES = re.compile(r"\\(?:\\|u[dD][89abAB]..\\u[dD][c-fC-F]..|(u[dD][89a-fA-F][0-9a-fA-F]{2}))")


def mended(text: str) -> str:
    """Replaces each half of a character in JSON by U+FFFD, because Python cannot encode it.

    JavaScript writes such a half when `slice` has cut an emoji in two.
    """
    if "\\" not in text or ("\\ud" not in text and "\\uD" not in text):
        return text
    return ESCAPES.sub(lambda escape: "\\ufffd" if escape[1] else escape[0], text)
