"""Undo the calls of any REST service with JSON bodies, from a declaration of its resources.

Most REST services work alike: a POST creates an object, and a PATCH changes some of its fields. So a resource's URLs
are enough to derive its contracts. The agent reads the object around each call, and records what it saw in the step. To
undo the call, the compensator deletes what it created, or writes the previous values back.

The hard part is that others write to the same objects. If the agent changes a contact's email address while a colleague
changes its phone number, the undo must restore only the address. Objects are therefore compared by their leaves, which
are the values that have no fields of their own. A change that amends cannot attribute goes to an operator.

Declaring:
    declaration       The entry point. It derives the contracts of a resource.
    options           The options of a declaration, and their checks.
    resource          A checked declaration: where the objects are, and which fields are compared.

In the agent:
    observer          Reads the object around a call.
    headers           Records the headers that an undo must repeat, such as a tenant's.

In the compensator:
    handlers          The undos, probes and checks. Start here to see what a rollback does.
    client            Sends their requests.
    recorded_update   Reads an update from its step, and builds the request that takes it back.
    attribution       Decides which leaves the update has changed.
    operations        Translates JSON Patch and SCIM operations to and from fields.
    catalog.leaves    Reads and compares JSON objects leaf by leaf.
"""
