"""Runs in a pod: sends one request to the Service of the HTTP port, and prints the answer."""

import ssl
import sys
from urllib.request import Request, urlopen

authority, token, path, body = sys.argv[1:]
request = Request(f"https://keyraft-http.keyraft.svc:8200/v1/{path}", body.encode(), {"X-Vault-Token": token})
with urlopen(request, timeout=60, context=ssl.create_default_context(cadata=authority)) as response:
    print(response.read().decode())
