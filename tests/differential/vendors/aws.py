"""boto3 on moto's server. The state is read from moto's backends, which run in this process."""

import contextlib
import io
import os
import re
import threading
from unittest.mock import patch

import boto3
import botocore.config
from moto.core import DEFAULT_ACCOUNT_ID
from moto.dynamodb.models import dynamodb_backends
from moto.ec2.models import ec2_backends
from moto.s3.models import s3_backends
from tests.differential.vendors import base
from tests.differential.vendors.base import prefixed
from tests.support import moto_server
from werkzeug.wrappers import Request, Response

REGION = "us-east-1"
ROOT_DEVICE = "/dev/sda1"

_LOSSES = {base.LOSE_REQUEST: moto_server.LOSE_REQUEST, base.LOSE_RESPONSE: moto_server.LOSE_RESPONSE}
_READ = re.compile(
    r"^(GET|HEAD) |Action=(Describe|Get)|DynamoDB_\d+\.(Describe|Get|BatchGet|TransactGet|List|Scan|Query)"
)
_TOKEN = re.compile(rb'Client(?:Request)?Token(?:=|": ")([^&"]+)')


def _is_write(described):
    return not _READ.search(described)


class Aws:
    name, host = "aws", None

    def start(self, stack):
        self._responses, self._clients, self._readers, self._lock = {}, {}, [], threading.Lock()
        self._moto = stack.enter_context(moto_server.running_moto(self._honour_tokens))
        self._session = boto3.Session("testing", "not-a-real-secret-key", region_name=REGION)
        kept = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
        kept["MOTO_EC2_LOAD_DEFAULT_AMIS"] = "false"  # moto would build a thousand unused images for each program
        stack.enter_context(patch.dict(os.environ, kept | moto_server.aws_environment(self._moto.url), clear=True))
        stack.enter_context(patch("botocore.retries.standard.ExponentialBackoff.delay_amount", return_value=0))
        for delay in ("DELAY_S", "REMOVAL_DELAY_S"):  # moto's listings never lag
            stack.enter_context(patch(f"amends.integrations.catalog.aws.visibility.{delay}", 0))
        self._stack = stack

    def _honour_tokens(self, backend):
        """Replay the response to a client token that was used before, as AWS does and moto does not."""

        def application(environ, start_response):
            body = Request(environ).get_data()
            environ["wsgi.input"] = io.BytesIO(body)
            environ.pop("werkzeug.request", None)
            token = _TOKEN.search(body)
            with self._lock:  # moto's backends are not safe for undos that run in parallel
                response = (token and self._responses.get(token[1])) or Response.from_app(backend, environ, True)
                if token and response.status_code == 200:
                    self._responses[token[1]] = response
            return response(environ, start_response)

        return application

    def reset(self, families):
        self._readers = [_READERS[name] for name in families]
        for backends, _ in self._readers:
            backends.reset()
            backends.clear()
        self._responses.clear()
        self._moto.requests.clear()
        self.lose(None)

    def create_clients(self, *, retries, is_colleague):
        if retries not in self._clients:
            config = botocore.config.Config(retries={"total_max_attempts": retries + 1, "mode": "standard"})
            made = {n: self._session.client(n, endpoint_url=self._moto.url, config=config) for n in _READERS}
            self._clients[retries] = {n: self._stack.enter_context(contextlib.closing(c)) for n, c in made.items()}
        return self._clients[retries]

    def lose(self, what):
        self._moto.faults[:] = [(_is_write, _LOSSES[what])] if what else []

    def count_writes(self):
        return sum(map(_is_write, self._moto.requests))

    def read(self):
        with self._lock:
            return [found for backends, read in self._readers for found in read(backends[DEFAULT_ACCOUNT_ID])]

    @staticmethod
    def is_live(_kind, _fields):
        return True


def _read_s3(account):
    backend = account["aws"]
    for name, bucket in backend.buckets.items():
        yield "bucket", name, {"versioning": bucket.versioning_status}
        for key, versions in bucket.keys.iterlists():
            for each in versions:
                id = name, key, each.version_id if bucket.is_versioned else None
                if not hasattr(each, "value"):
                    yield "delete_marker", id, {"key": key}
                    continue
                tags = backend.tagger.get_tag_dict_for_resource(each.arn)
                yield "object", id, {"key": key, "content": each.value.decode(), **prefixed("tag", tags)}
        for id, upload in bucket.multiparts.items():
            yield "upload", id, {"key": upload.key_name}


def _read_dynamodb(account):
    for name, table in account[REGION].tables.items():
        yield "table", name, {}
        for item in table.all_items():
            values = {key: value.to_json() for key, value in item.attrs.items()}
            members = prefixed("member", dict.fromkeys(values.pop("members", {}).get("SS", ()), True))
            count = {"+total": int(values.pop("total")["N"])} if "total" in values else {}
            yield "item", (name, values.pop("id")["S"]), {k: v["S"] for k, v in values.items()} | members | count


def _read_ec2(account):
    backend = account[REGION]

    def tags(id):
        return prefixed("tag", backend.tags.get(id, {}))

    for each in backend.all_instances():
        if each.state != "terminated":
            yield "instance", each.id, {"state": each.state, **tags(each.id)}
    for each in backend.volumes.values():
        if not each.attachment or each.attachment.device != ROOT_DEVICE:
            yield "volume", each.id, {"size": each.size, "is_attached": bool(each.attachment) or None, **tags(each.id)}
    for group in backend.describe_security_groups():
        if group.name != "default":
            yield "group", group.id, {"name": group.name, **tags(group.id)}
            for rule in (*group.ingress_rules, *group.egress_rules):
                if rule.ip_protocol == "tcp":
                    yield "rule", rule.id, {"port": rule.from_port, "is_egress": rule.is_egress}
    for each in backend.addresses:
        yield "address", each.allocation_id, {"is_used": bool(each.association_id) or None, **tags(each.allocation_id)}


_READERS = {
    "s3": (s3_backends, _read_s3),
    "dynamodb": (dynamodb_backends, _read_dynamodb),
    "ec2": (ec2_backends, _read_ec2),
}
