"""The only way in which the console changes anything: it plans, compares and applies.

`POST /api/plan/ROUTE` returns the sentences of a plan with their fingerprint. `POST /api/ROUTE`
plans again, and applies the plan if the request's `fingerprint` covers it. Otherwise the status is
409 if a target has changed, or 428 with the plan if the user has not seen all of it.
"""

from typing import Final

from aiohttp import web

from duolog import Error

from .calls import Arguments, Change

PLAN_PREFIX: Final = "plan/"


async def serve_change(
    change: Change, call: Arguments, *context: object, is_preview: bool
) -> web.Response:
    """Answer a request for a plan or a change. The planning function gets `context` and `call`."""
    if unknown := call.values.keys() - {"fingerprint", "confirm", *change.fields.split()}:
        raise web.HTTPBadRequest(text=f"This change has no field {min(unknown)[:80]!r}")

    plan, fingerprint = await change.plan(*context, call), call.get("fingerprint", str)
    review = plan.review(fingerprint)
    word = plan.subject if plan.losses else ""
    shown = review._asdict() | {"word": word, "details": call.details}
    if is_preview:
        return web.json_response(shown)
    if not review.is_covered:
        text = "Nothing was changed, because this plan has not been shown"
        return web.json_response({"error_code": 428, "message": text, "plan": shown}, status=428)
    if word and call.get("confirm", str) != word:
        raise web.HTTPBadRequest(text=f"To confirm, type {word}.")

    try:
        await plan.apply(fingerprint)
    except Error as error:
        if notes := getattr(error, "__notes__", None):  # they say which steps were done
            raise web.HTTPBadRequest(text=f"{error} ({'; '.join(notes)})") from error
        raise
    return web.json_response(call.details)
