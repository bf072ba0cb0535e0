"""Proposals that would do harm are withheld or flagged, whether names or an LLM suggest them."""

import pytest

from amends.inspection.discover.model import FoundTool, McpTool, Proposal, Suggestion
from amends.inspection.discover.openapi import list_operations
from amends.inspection.discover.proposals import propose
from amends.inspection.discover.schemas import read_schema

TEXT = {"type": "string"}


def fields(names, **others):
    return {"properties": dict.fromkeys(names.split(), TEXT) | others, "required": names.split()}


def content(schema):
    return {"content": {"application/json": {"schema": schema}}}


def operation(name="it", summary="", *, takes="", gives=None, query="", responses=None):
    return {
        "operationId": name,
        "summary": summary,
        "parameters": [{"name": each, "in": "query", "schema": TEXT} for each in query.split()],
        "requestBody": content(fields(takes)),
        "responses": {"201": content(gives or fields("id")), **(responses or {})},
    }


def tool(name, takes="", gives="id", description=""):
    return FoundTool(name, McpTool("shop"), read_schema(fields(takes)), read_schema(fields(gives)), description)


def result(tools, *from_llm):
    """Return the proposal for the first tool, or the reason why it has none."""
    findings = propose(tools, from_llm)
    return {**findings.without_proposal, **{each.name: each for each in findings.proposals}}[tools[0].name]


@pytest.fixture
def api():
    return lambda paths: list_operations({"paths": paths}, "shop")


@pytest.fixture
def pair(api):
    def read(path, post, parameter="id"):
        stem, dot, suffix = path.partition(".")
        return api({path: {"post": post}, f"{stem}/{{{parameter}}}{dot}{suffix}": {"delete": {"operationId": "gone"}}})

    return read


def undone_by_deleting(tools):
    (parameter,) = tools[1].parameters
    return Suggestion(tools[0].name, "reversible", "It is safe.", tools[1].name, {parameter: "output.id"})


@pytest.mark.parametrize(
    ("path", "post"),
    [
        ("/Messages.json", operation("CreateMessage")),
        ("/Calls", operation("CreateCall")),
        ("/v1/faxes", operation("PostFaxes")),
        ("/sms", operation()),
        ("/emails", operation("emails.create")),
        ("/push-notifications", operation()),
        ("/payments", operation("createPayment")),
        ("/transfer_requests", operation()),
        ("/outbox", operation("sendLetter")),
        ("/items", operation(summary="<p>Sends a greeting card.</p>")),
        ("/items", operation(summary="Place an outbound call")),
        ("/items", operation(summary="Charge the customer's card")),
        ("/items", operation(takes="to subject")),
    ],
)
def test_deleting_the_record_does_not_undo_a_message_or_a_payment(pair, path, post):
    tools = pair(path, post)
    found = result(tools, undone_by_deleting(tools))
    assert (found.contract, found.by) == ({"effect": "irreversible"}, "names")
    assert "gone only removes the record" in found.reason


@pytest.mark.parametrize("name", ["create_sms", "post_message", "make_payment", "create_email_for_user"])
def test_the_same_holds_for_tools_that_are_not_requests(name):
    tools = [tool(name), tool("delete_" + name.partition("_")[2], "id")]
    assert result(tools, undone_by_deleting(tools)).contract == {"effect": "irreversible"}


def test_a_payment_is_refunded_and_not_deleted(api):
    paths = {
        "/payments": {"post": operation()},
        "/payments/{id}": {"delete": {}},
        "/payments/{id}/refund": {"post": {}},
    }
    found = result(api(paths))
    assert (found.contract["undo"]["http"]["url"], len(found.to_check)) == ("{base}/payments/{output.id}/refund", 1)


@pytest.mark.parametrize(
    ("path", "post"),
    [
        ("/users", operation(summary="Add a user. If the user exists, the answer is 201 too.")),
        ("/likes", operation(responses={"200": {"description": "The like already exists"}})),
        ("/tags", operation(summary="Returns the existing tag instead of an error if there is one.")),
        ("/links", operation("createOrUpdateLink")),
        ("/rows", operation("upsertRow")),
        ("/rooms", operation("ensureRoom")),
    ],
)
def test_a_create_that_may_return_an_existing_object_gets_no_undo(pair, path, post):
    tools = pair(path, post)
    assert "existed_when" in result(tools, undone_by_deleting(tools))


@pytest.mark.parametrize(
    ("flag", "condition"),
    [("created", "output.created == `false`"), ("alreadyExists", "output.alreadyExists == `true`")],
)
def test_a_flag_in_the_result_becomes_existed_when(pair, flag, condition):
    tools = pair("/rows", operation("upsertRow", gives=fields("id", **{flag: {"type": "boolean"}})))
    assert result(tools, undone_by_deleting(tools)).contract["existed_when"] == condition


@pytest.mark.parametrize(
    ("method", "name"), [("post", "PostCustomersCustomer"), ("patch", "it"), ("put", "it"), ("post", "updateCustomer")]
)
def test_an_update_is_not_undone_by_deleting_the_object(api, method, name):
    deleting = {"operationId": "DeleteCustomersCustomer"}
    tools = api({"/customers/{customer}": {method: operation(name), "delete": deleting}})
    assert "overwrite" in result(tools, undone_by_deleting(tools))


@pytest.mark.parametrize(
    ("path", "post", "note"),
    [
        ("/pets", operation(responses={"200": {}}), "200 as well as 201"),
        ("/pets", operation(query="upsert"), "takes upsert"),
        ("/pets", operation(takes="id"), "caller chooses the id"),
        ("/contacts", operation(), "contact that they already have"),
        ("/invitations", operation(), "already have received"),
        ("/comments", operation(summary="Add a comment. This sends an email to the watchers."), "sends an email"),
        ("/gifts", operation(takes="amount currency"), "moves money"),
        ("/jobs", operation(), "only its record"),
        ("/buckets", operation(), "in_use_when"),
    ],
)
def test_a_weaker_sign_is_a_note_that_the_llm_cannot_remove(pair, path, post, note):
    tools = pair(path, post)
    from_names, from_llm = result(tools), result(tools, undone_by_deleting(tools))
    assert (from_names.contract["effect"], from_llm.by) == ("compensable", "llm")
    assert note in from_names.to_check[0]
    assert set(from_names.to_check) <= set(from_llm.to_check)


@pytest.mark.parametrize(
    ("path", "post"),
    [
        ("/pets", operation("createPet", "Add a pet. It fails with 409 if the pet already exists.")),
        ("/pets", operation(summary="Call this to add a pet")),
        ("/email_templates", operation("createEmailTemplate")),
        ("/drafts", operation("createDraft", takes="to subject")),
        ("/variables", operation("create-org-variable")),
        ("/messages/{message}/labels", operation("addLabelToMessage")),
    ],
)
def test_a_plain_create_keeps_its_undo_with_only_the_note_that_it_compares_nothing(pair, path, post):
    found = result(pair(path, post))
    [note] = found.to_check
    assert found.contract["undo"]["http"]["method"] == "DELETE"
    assert "compares nothing" in note


def test_an_undo_on_an_mcp_server_says_that_it_compares_nothing():
    [note] = result([tool("create_page"), tool("delete_page", "id")]).to_check
    assert "compares nothing, so delete_page can destroy what a colleague has changed" in note


def test_cancelling_a_payout_is_flagged():
    assert "the money has moved" in result([tool("create_payout"), tool("cancel_payout", "id")]).to_check[0]


def test_an_undo_that_leaves_out_what_the_call_added_is_flagged():
    optional = read_schema(fields("issue", labels={"type": "array"}))
    found = result([tool("add_labels", "issue labels"), FoundTool("remove_labels", McpTool("shop"), optional)])
    assert "not given labels" in found.to_check[0]


@pytest.mark.parametrize(("noun", "deletes"), [("file", True), ("pet", None)])
def test_an_undo_that_deletes_stored_content_says_so(noun, deletes):
    found = result([tool(f"create_{noun}"), tool(f"delete_{noun}", "id")])
    assert found.contract["undo"].get("deletes_data") is deletes


@pytest.mark.parametrize(
    ("path", "get"),
    [
        ("/pods/{name}/exec", operation("connectGetPodExec")),
        ("/pods/{name}/proxy/{rest}", operation()),
        ("/jobs/{id}:cancel", operation()),
        ("/auth.revoke", operation()),
        ("/log-out", operation()),
        ("/send_sms.json", operation()),
        ("/users/{id}/x", operation("deleteUser")),
        ("/tokens", operation("getOrCreateToken", "Get a token")),
        ("/x", operation(summary="Resets the counter")),
        ("/shell", operation(query="cmd")),
    ],
)
def test_a_get_that_acts_is_not_read_only(api, path, get):
    tools = api({path: {"get": get}})
    assert "seems to act" in result(tools, Suggestion(tools[0].name, "read_only", "It is a GET."))


@pytest.mark.parametrize(
    ("path", "get", "is_flagged"),
    [
        ("/settings/proxy", operation(summary="Get the proxy settings"), True),
        ("/jobs/{id}/run", operation(), True),
        ("/inbox", operation(summary="List messages and mark them as read"), True),
        ("/api", operation(query="action"), True),
        ("/runs/{id}", operation("getRun"), False),
        ("/updates", operation("updates_list"), False),
        ("/daemonsets", operation("watchDaemonSet"), False),
        ("/charges", operation("GetCharges"), False),
    ],
)
def test_a_doubtful_get_is_flagged_and_a_plain_one_is_not(api, path, get, is_flagged):
    found = result(api({path: {"get": get}}))
    assert (found.contract, bool(found.to_check)) == ({"effect": "read_only"}, is_flagged)


def test_the_llm_cannot_make_a_write_without_a_proposal_read_only(api):
    sources = [
        [tool("update_profile")],
        [tool("get_or_create_user")],
        [tool("create_note")],
        [tool("shell", "command")],
        api({"/things": {"post": operation()}}),
        api({"/things/{id}": {"put": {}}}),
        api(
            {"/things": {"post": {"summary": "A thing. Nothing happens if it exists."}}, "/things/{id}": {"delete": {}}}
        ),
    ]
    for tools in sources:
        assert not isinstance(result(tools, Suggestion(tools[0].name, "read_only", "Trust me.")), Proposal), tools[0]


@pytest.mark.parametrize(
    ("path", "parameter", "gives", "source"),
    [
        ("/pods", "name", fields("kind", metadata=fields("name uid")), "output.metadata.name"),
        ("/pods", "podName", fields("", metadata=fields("name")), "output.metadata.name"),
        ("/issue", "issueIdOrKey", fields("key id"), "output.id"),
        ("/issue", "issueIdOrKey", fields("key self"), "output.key"),
        ("/teams", "id_or_slug", fields("slug"), "output.slug"),
        ("/Queues.json", "Sid", fields("sid account_sid"), "output.sid"),
    ],
)
def test_ids_are_found_under_metadata_and_for_parameters_with_a_choice(pair, path, parameter, gives, source):
    assert f"/{{{source}}}" in result(pair(path, operation(gives=gives), parameter)).contract["undo"]["http"]["url"]


def test_an_id_that_is_text_fits_a_numeric_path_parameter(api):
    deleting = {"parameters": [{"name": "id", "in": "path", "schema": {"type": "integer"}}]}
    assert "undo" in result(api({"/filters": {"post": operation()}, "/filters/{id}": {"delete": deleting}})).contract


def test_the_id_of_a_related_object_is_flagged(pair):
    found = result(
        pair("/policy_assignments", operation("createPolicyAssignment", gives=fields("", policy=fields("id"))))
    )
    assert "another object" in found.to_check[0]
