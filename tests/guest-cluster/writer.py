"""writer.py KUBECONFIG FILE: creates ConfigMaps without end, and appends the time and name of each acknowledged one to FILE."""
import base64
import http.client
import itertools
import json
import re
import ssl
import sys
import tempfile
import time
from pathlib import Path

fields = dict(re.findall(r"([a-z-]+): (\S+)", Path(sys.argv[1]).read_text()))
context = ssl.create_default_context(cadata=base64.b64decode(fields["certificate-authority-data"]).decode())
with tempfile.NamedTemporaryFile() as own:
    own.write(base64.b64decode(fields["client-certificate-data"]) + base64.b64decode(fields["client-key-data"]))
    own.flush()
    context.load_cert_chain(own.name)

connection = http.client.HTTPSConnection(fields["server"].removeprefix("https://"), context=context, timeout=10)
for number in itertools.count():
    name = f"write-{number}"
    try:
        body = json.dumps({"metadata": {"name": name}})
        connection.request("POST", "/api/v1/namespaces/default/configmaps", body, {"Content-Type": "application/json"})
        answer = connection.getresponse()
        text = answer.read()
        if answer.status != http.HTTPStatus.CREATED:
            raise http.client.HTTPException(text[:200])
        with open(sys.argv[2], "a") as acknowledged:
            print(time.time_ns() // 1_000_000, name, file=acknowledged)
    except (OSError, http.client.HTTPException) as error:
        print(time.strftime("%X"), repr(error), flush=True)
        connection.close()
    time.sleep(0.5)
