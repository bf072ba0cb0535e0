"""What a model reads in place of a tool's result, and of the calls of an interrupted turn.

Each text says what has happened to the call, and then what the model can do. `tool` is the name that the model knows.
"""

# --- The note after an interrupted turn. Each call has one of the states below. ---

INTERRUPTED_AFTER = (
    "An earlier request was interrupted after these calls:\n{}\n"
    "This is what happened then, and it may have been changed since. "
    "Do not repeat what was done, unless the user wants it once more."
)
LEFT_OUT = "{} earlier calls are left out"
DONE = "done"
PARTLY_DONE = "made changes, but its result is not on record, so it may not have finished"
UNCOMMITTED = "half done, because its transaction was not committed; make the same call now to finish it"
BEING_UNDONE = "got no result, and is being undone"
UNKNOWN = "may have taken effect"
RETURNED = "; it returned {}"
TRANSACTION = "a change in the database"

# --- Questions. `who` is one of the next three, and `earlier` names its calls. ---

INTERRUPTED = "an interrupted request"
OVERTAKING = "another request"
OTHER_AGENT = "another agent of this task"

_NOT_RUN = "{tool} was not run, because "
_ASK_USER = " Ask the user before you make it again."
_HAS_MADE = _NOT_RUN + "{who} has already made this call: {earlier}."
SIMILAR = _NOT_RUN + (
    "it may repeat what {who} has already done: {earlier}. "
    "If your call is for something else, or the user wants a further one, make it again unchanged, and it will run."
)
EQUAL = _HAS_MADE + " If the user wants a further one, make it again."
MAY_BE_REVERTED = _HAS_MADE + " If the user wants a further one, or a later call has reverted that, make it again."
DOUBTED = _HAS_MADE + " However, {doubt}. If the user wants it done once more, make it again."
OVERWRITTEN = _HAS_MADE + (
    " Someone else has entered another value since. Tell the user, and make it again only to overwrite that value."
)
CANCELLED = _HAS_MADE + " It has since been cancelled. If the user wants a new one, make it again."
LAPSED = _HAS_MADE + " Its effect cannot be found any more." + _ASK_USER
UNANSWERED = _NOT_RUN + "it may repeat a call of {who} that may have taken effect: {earlier}." + _ASK_USER
_HALF_DONE = _NOT_RUN + "it may repeat a call of {who} of which a part may be in effect: {earlier}."
NOT_COMMITTED = _HALF_DONE + " Its database writes were lost. If it only writes to the database, make it again."
HALF_DONE = _HALF_DONE + " Only a call with its very arguments completes it, and any other may double it." + _ASK_USER
CUT_OFF = "An interrupted request has saved all or part of {tool}, and {doubt}." + _ASK_USER
EARLIER_RESULT = " The earlier result:"
FIRST_RESULT = " The result of the first of those calls:"

_REWORDED = _NOT_RUN + "an earlier call for the same resource, which seemed to fail, "
IF_MEANT = " If this call was not meant as its retry, make it again."
SUCCEEDED_AFTER_ALL = _REWORDED + "has succeeded: {earlier}." + IF_MEANT + EARLIER_RESULT
MAY_HAVE_SUCCEEDED = _REWORDED + "may have taken effect: {earlier}. Retry only with that call's arguments."

# --- Replays, and why their results may be out of date. ---

REPLAYED = "{} was not run again, because it has already succeeded with these arguments"
CONFIRM_FIRST = " If it is needed once more, ask the user to confirm that. It will run after their reply."
FOR_EARLIER_REQUEST = " That was for an earlier request. If the user wants a further one, make it again."
PARTLY_RUN = "A part of {} was not run, because it may repeat an earlier call. The rest returned:"

GONE = "its effect cannot be found any more"
ROWS_CHANGED = "its rows in {} have since been changed or deleted"
ROWS_UNCHECKED = "amends could not check that its rows are still there"
VALUE_CHANGED = "the value that it wrote has changed since"
OTHERS_MAY_HAVE_CHANGED = "another agent may have changed or undone it since"
UNCHECKED = "amends has not checked whether it still holds"
BY_OTHER_AGENT = "another agent made that call, and " + UNCHECKED
REPEAT_FAILED = "its repeat has failed ({})"
REPEAT_FAILED_ON_ROWS = "its repeat has failed, perhaps on its own rows ({})"

# --- Refusals. `why` is a reason in brackets. ---

BLOCKED = _NOT_RUN + "it has no contract and is blocked."
DECLINED = _NOT_RUN + "the user declined it."
REPLACED = _NOT_RUN + "{other} has taken its place."
RUNNING = _NOT_RUN + "the same call is already running."
MADE_BEFORE = _NOT_RUN + "the same call was made before and may have taken effect."
NOT_APPROVED = _NOT_RUN + "an operator rejected it{why}."
REJECTED = _NOT_RUN + "it was rejected{why}."
ALREADY_DONE = "{} has already succeeded with these arguments, so it was not run again."
SUB_AGENT_FAILED = "{} did not finish its task: {}"

# --- After amends has retried a call or tried its alternatives. Each begins with what has failed. ---

MAY_BE_UNDONE = "\nIf this call has taken effect all the same, amends may undo it later, even if a lookup shows it now."
MAY_STILL_HAVE_ACTED = "{}, and it may still have taken effect."
ALTERNATIVE_MAY_HAVE_ACTED = "{}, and {}, which was called instead, failed but may still have taken effect."
ALTERNATIVE_SUCCEEDED = "{}, so {} was called instead and succeeded."
