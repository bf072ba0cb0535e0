"""Record the calls of botocore and aiobotocore clients as steps. Importing this package does not import botocore."""

from amends.integrations.outgoing.boto.hooks import install

__all__ = ["install"]
