"""Gives the test's own process the AWS keys of a cluster with IAM logins, while that one runs."""

import os
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from importlib import import_module
from typing import Final

from .variables import OTHER_AWS_LOGINS, Exports

_SECONDS: Final = "DUOLOG_IAM_LOGIN_SECONDS"
_SIGNER: Final = "aws_msk_iam_sasl_signer.MSKAuthTokenProvider"
_SIGNER_SECONDS: Final = "DEFAULT_TOKEN_EXPIRY_SECONDS"
_exports: Final = Exports()
_signer_undo: Final = ExitStack()


@contextmanager
def exported(variables: Mapping[str, str]) -> Iterator[None]:
    """Set the variables of a cluster in this process during a block."""
    try:
        with _exports.exported({**dict.fromkeys((*OTHER_AWS_LOGINS, _SECONDS)), **variables}):
            _update_signer()
            yield
    finally:
        _update_signer()


def _update_signer() -> None:
    """A correct client may keep a token for as long as the signer says, which is 15 minutes."""
    _signer_undo.close()
    if _exports.has_clusters and (seconds := os.environ.get(_SECONDS)):
        with suppress(ImportError, AttributeError):
            signer = import_module(_SIGNER)
            _signer_undo.callback(
                setattr, signer, _SIGNER_SECONDS, getattr(signer, _SIGNER_SECONDS)
            )
            setattr(signer, _SIGNER_SECONDS, int(seconds))
