"""Gives the test's own process the AWS keys of a cluster with IAM logins, while that one runs."""

from __future__ import annotations

from contextlib import ExitStack, suppress
from importlib import import_module
from typing import Final

from .variables import OTHER_AWS_LOGINS, Changes, Exports

_SIGNER: Final = "aws_msk_iam_sasl_signer.MSKAuthTokenProvider"
_SIGNER_SECONDS: Final = "DEFAULT_TOKEN_EXPIRY_SECONDS"


class _IamExports(Exports):
    def _apply(self, changes: Changes, undo: ExitStack) -> None:
        super()._apply({**dict.fromkeys(OTHER_AWS_LOGINS), **changes}, undo)
        if seconds := changes.get("DUOLOG_IAM_LOGIN_SECONDS"):
            # A correct client may keep a token for as long as the signer says, which is 15 minutes.
            with suppress(ImportError, AttributeError):
                signer = import_module(_SIGNER)
                undo.callback(setattr, signer, _SIGNER_SECONDS, getattr(signer, _SIGNER_SECONDS))
                setattr(signer, _SIGNER_SECONDS, int(seconds))


exported: Final = _IamExports().exported
