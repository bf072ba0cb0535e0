"""The form that selects the workflows of a rewind, and leads to its preview."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated

from fastapi import APIRouter, Depends, Request, Response
from fastapi.responses import RedirectResponse
from starlette.datastructures import UploadFile

from amends.common.clock import wall_ms
from amends.console.api.services import services_of
from amends.console.auth.guard import ID_LIST_BYTES_MAX
from amends.console.auth.rules import Operator
from amends.console.decisions.incidents import Refused
from amends.console.rewind.model import MEMBERS_MAX, Selection
from amends.console.views.lists.period import InvalidFilterError, Period, parse_period
from amends.console.web.notices import Notice, redirect_with_notice
from amends.console.web.rendering import render_page
from amends.kafka.errors import KafkaFault
from amends.schemas._record import Record
from amends.schemas.inputs.id_files import IdList, parse_id_file, spell_outer_spaces
from amends.schemas.inputs.text_files import UnreadableFileError

router = APIRouter()

NAMES = ("agent", "release", "tenant", "tool")
SUGGESTIONS_MAX = 200
_HOURS = {"hour": 1, "day": 24, "week": 7 * 24}


class SelectionForm(Record):
    """The form as it was sent. `rows` are the ids of rows that were ticked in the list of workflows."""

    fields: Mapping[str, str]
    rows: tuple[str, ...]
    file_name: str
    file: bytes


async def _read_form(request: Request) -> SelectionForm:
    async with request.form(max_files=1, max_fields=MEMBERS_MAX, max_part_size=ID_LIST_BYTES_MAX) as form:
        fields = {name: value for name, value in form.items() if isinstance(value, str)}
        rows = tuple(each for each in form.getlist("ids") if isinstance(each, str))
        upload = form.get("file")
        if isinstance(upload, UploadFile) and upload.filename:
            return SelectionForm(fields, rows, upload.filename, await upload.read())
        return SelectionForm(fields, rows, "", b"")


def parse_selection(form: SelectionForm, at_ms: int) -> tuple[Selection, tuple[str, ...]]:
    """Return the selection, and notes on what was ignored in the ids. Raises InvalidFilterError."""
    period = _parse_period(form.fields, at_ms)
    listed = _parse_ids(form)
    if period.since_ms is None and not listed.ids:
        raise InvalidFilterError(
            "A rewind needs a period or a list of ids." if "period" in form.fields else "No workflow was selected."
        )
    names = {name: form.fields.get(name) or None for name in NAMES}
    return Selection(**names, since_ms=period.since_ms, before_ms=period.until_ms, ids=listed.ids), listed.notes


def _parse_period(fields: Mapping[str, str], at_ms: int) -> Period:
    chosen = fields.get("period", "")
    if chosen in _HOURS:
        return Period(at_ms - _HOURS[chosen] * 3_600_000)
    if chosen != "between":
        return Period()
    period = parse_period(fields.get("since", ""), fields.get("before", ""))
    if period.since_ms is None:
        raise InvalidFilterError("The period needs the time at which it begins.")
    return period


def _parse_ids(form: SelectionForm) -> IdList:
    pasted = form.fields.get("pasted", "")
    if form.file_name and pasted.strip():
        raise InvalidFilterError("Either paste the ids or choose a file, but not both.")
    try:
        if form.file_name:
            return parse_id_file(form.file, form.file_name)
        return parse_id_file(pasted.encode(), "") if pasted.strip() else IdList(tuple(dict.fromkeys(form.rows)))
    except UnreadableFileError as error:
        source = f"The file {form.file_name}" if form.file_name else "The pasted text"
        raise InvalidFilterError(f"{source} {error.cause}.") from None


@router.get("/rewinds/new")
def show_form(request: Request) -> Response:
    return _render_form(request, request.query_params)


@router.post("/rewinds")
def preview_rewind(request: Request, who: Operator, form: Annotated[SelectionForm, Depends(_read_form)]) -> Response:
    try:
        selection, notes = parse_selection(form, wall_ms())
        url = f"/rewinds/{services_of(request).rewinds.preview(selection, who.acting_name(), who.explain_lanes).id}"
    except (InvalidFilterError, Refused, KafkaFault) as error:
        typed = {"pasted": "\n".join(map(spell_outer_spaces, form.rows)), **form.fields}
        notice = Notice("bad", "There is no preview.", str(error))
        status = 503 if isinstance(error, KafkaFault) else 422
        return _render_form(request, typed, status=status, notice=notice, lost_file=form.file_name)
    if notes:
        return redirect_with_notice(request, url, Notice("warn", "About the ids:", " ".join(notes)))
    return RedirectResponse(url, 303)


def _render_form(
    request: Request, typed: Mapping[str, str], status: int = 200, notice: Notice | None = None, lost_file: str = ""
) -> Response:
    known = {name: services_of(request).store.names(name)[:SUGGESTIONS_MAX] for name in NAMES}
    return render_page(
        request, "rewind_form.html", status=status, notice=notice, typed=typed, known=known, lost_file=lost_file
    )
