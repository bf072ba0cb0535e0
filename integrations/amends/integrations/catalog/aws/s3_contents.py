"""Predict the object that an S3 call writes, and compare it with the one that is there."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Any
from urllib.parse import parse_qsl, unquote

from amends.integrations.catalog.aws.api import Api
from amends.schemas.payload.codec import canonical_digest, contains_not_kept

Content = dict[str, Any]
"""An object's `etag`, the digests of its `metadata` and `headers`, and its number of `tags`. None if not known."""

_HEADERS = ("CacheControl", "ContentDisposition", "ContentEncoding", "ContentLanguage", "ContentType")
_DEFAULT_TYPES = ("binary/octet-stream", "application/octet-stream")
_SETTINGS = ("Expires", "StorageClass", "WebsiteRedirectLocation", "ObjectLockMode", "TagCount")
_COMPARABLE = {"aws", "Bucket", "Key", "Body", "CopySource", "Metadata", "MetadataDirective", *_HEADERS}
_OF_THE_REQUEST = ("Checksum", "ContentLength", "ContentMD5", "If", "CopySourceIf", "Expected", "RequestPayer")
_UNREADABLE = ("400", "403", "404", "405")  # such as an object that is encrypted with the caller's key


def predict_content(api: Api, call: Mapping[str, Any]) -> Content:
    """Return what the call writes. The ETag is wrong for an object that is encrypted with KMS or a customer's key."""
    if "UploadId" in call:
        return {"etag": _predict_multipart_etag(call), "metadata": None, "headers": None, "tags": None}
    tagging = call.get("Tagging", "")
    tags = len(parse_qsl(tagging, keep_blank_values=True)) if isinstance(tagging, str) else None
    if "CopySource" not in call:
        etag = call["Body"].digest if "Body" in call else hashlib.md5(usedforsecurity=False).hexdigest()
        return {"etag": etag, **_digest(call), "tags": tags}
    path, _, version = call["CopySource"].lstrip("/").partition("?versionId=")
    bucket, _, key = unquote(path).partition("/")
    source = api.find(
        "head_object", *_UNREADABLE, Bucket=bucket, Key=key, **({"VersionId": version} if version else {})
    )
    if source is None:
        return dict.fromkeys(("etag", "metadata", "headers", "tags"))
    return {
        "etag": source["ETag"].strip('"'),
        **_digest(call if call.get("MetadataDirective") == "REPLACE" else source),
        "tags": tags if call.get("TaggingDirective") == "REPLACE" else source.get("TagCount", 0),
    }


def is_same_object(api: Api, call: Mapping[str, Any], content: Content) -> bool:
    """Return whether the call would change nothing about the key's object, which has the call's ETag."""
    if content["tags"] != 0 or not all(name in _COMPARABLE or name.startswith(_OF_THE_REQUEST) for name in call):
        return False
    found = api.find("head_object", *_UNREADABLE, **address_bucket(call), Key=call["Key"])
    if found is None or any(found.get(name, "STANDARD") not in ("STANDARD", 0) for name in _SETTINGS):
        return False
    return _digest(found).items() <= content.items()


def list_edits(api: Api, call: Mapping[str, Any], version: str, content: Content) -> list[str]:
    """Describe how the metadata and tags of the call's version differ from those that the call gave it."""
    if content["metadata"] is None and content["tags"] is None:
        return []
    which = {} if version == "null" else {"VersionId": version}
    found = api.find("head_object", *_UNREADABLE, **address_bucket(call), Key=call["Key"], **which)
    if found is None or found.get("VersionId", "null") != version:
        return []
    edits = {
        "it has other metadata": content["metadata"] not in (None, _digest(found)["metadata"]),
        "it has new tags": content["tags"] is not None and found.get("TagCount", 0) > content["tags"],
    }
    return [text for text, is_made in edits.items() if is_made]


def address_bucket(call: Mapping[str, Any]) -> dict[str, Any]:
    """Return the parameters by which the call names its bucket."""
    return {name: call[name] for name in ("Bucket", "ExpectedBucketOwner", "RequestPayer") if name in call}


def _digest(described: Mapping[str, Any]) -> dict[str, str | None]:
    """Return the digests of the metadata and headers in a request or response. The values may be secret."""
    headers = {name: described[name] for name in _HEADERS if name in described}
    if headers.get("ContentType") in _DEFAULT_TYPES:
        del headers["ContentType"]
    metadata = described.get("Metadata", {})
    if contains_not_kept([headers, metadata]):
        return {"metadata": None, "headers": None}
    as_stored = {name.lower(): " ".join(str(value).split()) for name, value in metadata.items()}
    return {"metadata": canonical_digest(as_stored), "headers": canonical_digest(headers)}


def _predict_multipart_etag(call: Mapping[str, Any]) -> str | None:
    try:
        parts = call["MultipartUpload"]["Parts"]
        digests = b"".join(bytes.fromhex(part["ETag"].strip('"')) for part in parts)
    except (LookupError, TypeError, ValueError):  # too large to record, or not a list of MD5s
        return None
    return f"{hashlib.md5(digests, usedforsecurity=False).hexdigest()}-{len(parts)}"
