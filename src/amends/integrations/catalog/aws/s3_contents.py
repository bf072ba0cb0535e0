"""Predict the object that an S3 call writes, and compare it with the one that is there."""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Mapping
from typing import Any
from urllib.parse import parse_qsl, unquote

from amends.integrations.catalog.aws.api import Api
from amends.schemas.payload.codec import canonical_digest, contains_not_kept

Content = dict[str, Any]
"""An object's `etag`, and the digests of its `metadata`, its `headers` and each of its `tags`. None if not known."""

_HEADERS = ("CacheControl", "ContentDisposition", "ContentEncoding", "ContentLanguage", "ContentType")
_DEFAULT_TYPES = ("binary/octet-stream", "application/octet-stream")
_SETTINGS = ("Expires", "StorageClass", "WebsiteRedirectLocation", "ObjectLockMode", "TagCount")
_COMPARABLE = {"aws", "Bucket", "Key", "Body", "CopySource", "Metadata", "MetadataDirective", *_HEADERS}
_OF_THE_REQUEST = ("Checksum", "ContentLength", "ContentMD5", "If", "CopySourceIf", "Expected", "RequestPayer")
_UNREADABLE = ("400", "403", "404", "405")  # such as an object that is encrypted with the caller's key
_UPLOADS_MAX = 10_000

_upload_tags: dict[tuple[str, str], list[str]] = {}
"""The tags of the uploads that this process began, by bucket and key. S3 does not show them before the completion."""
_upload_tags_lock = threading.Lock()


def note_upload_tags(call: Mapping[str, Any]) -> None:
    """Remember the tags with which a call begins an upload. Of several uploads to a key, only common tags count."""
    tags = _digest_sent_tags(call)
    with _upload_tags_lock:
        earlier = _upload_tags.pop((call["Bucket"], call["Key"]), tags)
        _upload_tags[call["Bucket"], call["Key"]] = [each for each in tags if each in earlier]
        if len(_upload_tags) > _UPLOADS_MAX:
            del _upload_tags[next(iter(_upload_tags))]


def predict_content(api: Api, call: Mapping[str, Any]) -> Content:
    """Return what the call writes. The ETag is wrong for an object that is encrypted with KMS or a customer's key."""
    if "UploadId" in call:
        with _upload_tags_lock:  # if another process began the upload, any tag may be someone else's
            tags = _upload_tags.pop((call["Bucket"], call["Key"]), [])
        return {"etag": _predict_multipart_etag(call), "metadata": None, "headers": None, "tags": tags}
    tags = _digest_sent_tags(call)
    if "CopySource" not in call:
        etag = call["Body"].digest if "Body" in call else hashlib.md5(usedforsecurity=False).hexdigest()
        return {"etag": etag, **_digest(call), "tags": tags}
    path, _, version = call["CopySource"].lstrip("/").partition("?versionId=")
    bucket, _, key = unquote(path).partition("/")
    address = {"Bucket": bucket, "Key": key, **({"VersionId": version} if version else {})}
    source = api.find("head_object", *_UNREADABLE, **address)
    if source is None:
        return dict.fromkeys(("etag", "metadata", "headers", "tags"))
    return {
        "etag": source["ETag"].strip('"'),
        **_digest(call if call.get("MetadataDirective") == "REPLACE" else source),
        "tags": tags if call.get("TaggingDirective") == "REPLACE" else _read_tags(api, address, source),
    }


def is_same_object(api: Api, call: Mapping[str, Any], content: Content) -> bool:
    """Return whether the call would change nothing about the key's object, which has the call's ETag."""
    if content["tags"] != [] or not all(name in _COMPARABLE or name.startswith(_OF_THE_REQUEST) for name in call):
        return False
    found = api.find("head_object", *_UNREADABLE, **address_bucket(call), Key=call["Key"])
    if found is None or any(found.get(name, "STANDARD") not in ("STANDARD", 0) for name in _SETTINGS):
        return False
    return _digest(found).items() <= content.items()


def list_edits(api: Api, call: Mapping[str, Any], version: str, content: Content) -> list[str]:
    """Describe how the metadata and tags of the call's version differ from those that the call gave it."""
    if content["metadata"] is None and content["tags"] is None:
        return []
    address = {**address_bucket(call), "Key": call["Key"], **({} if version == "null" else {"VersionId": version})}
    found = api.find("head_object", *_UNREADABLE, **address)
    if found is None or found.get("VersionId", "null") != version:
        return []
    edits = {
        "it has other metadata": content["metadata"] not in (None, _digest(found)["metadata"]),
        "it has new tags": content["tags"] is not None and not {*_read_tags(api, address, found)} <= {*content["tags"]},
    }
    return [text for text, is_made in edits.items() if is_made]


def address_bucket(call: Mapping[str, Any]) -> dict[str, Any]:
    """Return the parameters by which the call names its bucket."""
    return {name: call[name] for name in ("Bucket", "ExpectedBucketOwner", "RequestPayer") if name in call}


def _digest_sent_tags(call: Mapping[str, Any]) -> list[str]:
    """Return the digests of a request's tags. Tags that were not recorded are left out, and so count as others'."""
    tagging = call.get("Tagging", "")
    pairs = parse_qsl(tagging, keep_blank_values=True) if isinstance(tagging, str) else []
    return [canonical_digest(list(each)) for each in pairs]


def _read_tags(api: Api, address: Mapping[str, Any], head: Mapping[str, Any]) -> list[str]:
    """Return the digests of an object's tags. Its HEAD counts them only for a caller who may read them."""
    found = api("get_object_tagging", **address)["TagSet"] if head.get("TagCount") else []
    return [canonical_digest([each["Key"], each["Value"]]) for each in found]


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
