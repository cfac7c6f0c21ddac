"""Runs in a pod: sends one request to the Service of the HTTP port, and prints the answer."""

import ssl
import sys
from http import HTTPStatus
from http.client import HTTPSConnection

authority, token, path, body = sys.argv[1:]
tls = ssl.create_default_context(cadata=authority)
connection = HTTPSConnection("keyraft-http.keyraft.svc", 8200, context=tls, timeout=60)
connection.request("POST", f"/v1/{path}", body, {"X-Vault-Token": token})
response = connection.getresponse()
print(response.read().decode())
sys.exit(response.status != HTTPStatus.OK)
