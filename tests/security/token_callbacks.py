"""A token callback as a user would write it for MSK IAM: the expiry is in milliseconds."""

import json
import time

from amends.processors.engines.faust.oauth import ClientCredentials


def token(config):
    url, client, secret, ca_file = config.split("|")
    body = json.loads(ClientCredentials(url, client, secret, ca_file=ca_file).request_token().body)
    return body["access_token"], int((time.time() + body["expires_in"]) * 1000)
