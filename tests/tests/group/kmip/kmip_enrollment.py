"""The steps of kmip_enrollment.rs. Each folder in `clients` belongs to a client that has registered one key."""
import os
import re
import shlex
import shutil
import ssl
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path

from kmip_wire import Connection, T, aes, key_block, keyraft, name, port

VALUE = bytes(range(32))
P256 = "ec -pkeyopt ec_paramgen_curve:P-256"
SUBJECT = "'/DC=com/DC=example/O=Müller AG/OU=one/OU=two+L=Bonn/CN=idrac/emailAddress=a@example.com'"
FOLDERS = ["db2", "rsa2", "csr", "p521", "ed", "v1", "chain"]


def tool(line):
    result = subprocess.run(shlex.split(line), check=False, capture_output=True, text=True)
    assert result.returncode == 0, result
    return result.stdout


def run(line):
    return keyraft(*line.split())


def output(line):
    command = [os.environ["KMIP_PROGRAM"], "--config", "a/keyraft.toml", *line.split()]
    return subprocess.run(command, check=False, capture_output=True, text=True)


def fails(line, text):
    result = output(line)
    assert result.returncode > 1 and text in result.stderr, result


def request(folder, key=P256, subject="/CN=device", more=""):
    """Creates a key as a device would, and returns the path of its request."""
    os.makedirs(folder)
    tool(f"openssl req -new -utf8 -nodes -newkey {key} -subj {subject} -keyout {folder}/key.pem -out {folder}/in {more}")
    return f"{folder}/in"


def shown(client):
    return run(f"client show {client}")


def days_until(time):
    return round((datetime.fromisoformat(time) - datetime.now(UTC)).total_seconds() / 86400)


def fetches(folder):
    for tls in ssl.TLSVersion.TLSv1_3, ssl.TLSVersion.TLSv1_2:
        connection = Connection(f"clients/{folder}", tls=tls)
        assert [connection.material(key) for key in connection.locate()] == [VALUE], folder


def is_refused(connect):
    try:
        connect().locate()
    except (ConnectionError, ssl.SSLEOFError, ssl.SSLZeroReturnError):
        return True
    return False


def add():
    run("key create aes:256 --label of-default")
    Path("password").write_text("open sesame\r\n")
    csr = request("clients/csr", "rsa:2048", SUBJECT, "-sha1 -newhdr -addext basicConstraints=CA:TRUE")
    Path(csr).write_text(Path(csr).read_text(), encoding="utf-16", newline="\r\n")
    v1, chain, ca = request("clients/v1"), request("clients/chain"), request("ca", P256, "/CN=ca", "-x509")
    tool(f"openssl x509 -req -in {v1} -key clients/v1/key.pem -days 400 -outform DER -out v1.der")
    assert "Version: 1" in tool("openssl x509 -in v1.der -text")
    group = run("status")["group"]
    Path("extensions").write_text(f"subjectAltName=URI:keyraft:{group}/operator/ann\n1.2.3.4=critical,DER:0500\n")
    leaf = tool(f"openssl x509 -req -in {chain} -CA {ca} -CAkey ca/key.pem -days 400 -extfile extensions")
    Path("chain.pem").write_text(Path(ca).read_text() + leaf)
    for client, options, days in [
        ("db", "--pkcs12", 3653),
        ("rsa", "--key-type rsa:2048 --days 20 --pkcs12 --password-file password", 20),
        ("csr", f"--csr {csr} --days 1825", 1825),
        ("p521", "--csr " + request("clients/p521", P256.replace("256", "521"), "/", "-outform DER"), 3653),
        ("ed", "--key-type ed25519", 3653),
        ("v1", "--certificate v1.der", 400),
        ("chain", "--certificate chain.pem", 400),
    ]:
        folder = f"clients/{client}"
        assert days_until(run(f"client add {client} --kmip {options} --out {folder}")["expires"]) == days
        row = shown(client)
        assert (row["grants"], row["login"], row["keys"]) == ({client: "officer"}, "certificate", "readable"), row
        if "--certificate" not in options:
            tool(f"openssl verify -x509_strict -purpose sslclient -CAfile {folder}/authority.pem {folder}/certificate.pem")
        Connection(folder, member=1).register(T.SymmetricKey(key_block("Raw", VALUE, aes()[:2])), aes(), name("key"))
        fetches(client)
    Path("clients/chain/certificate.pem").write_text(leaf + Path(ca).read_text())
    assert run("client authority --kmip")["authority"] == Path("clients/db/authority.pem").read_text()

    Path(csr).write_text(Path(csr).read_text(encoding="utf-16"))
    exactly = "-noout -subject -nameopt RFC2253,dump_all"
    assert tool(f"openssl req -in {csr} {exactly}") == tool(f"openssl x509 -in clients/csr/certificate.pem {exactly}")
    assert "CA:TRUE" not in tool("openssl x509 -in clients/csr/certificate.pem -text")
    for client, password in ("db", "file:clients/db/client.p12.password"), ("rsa", "'pass:open sesame'"):
        folder = Path("clients", client)
        contents = tool(f"openssl pkcs12 -in {folder}/client.p12 -nodes -passin {password}")
        assert all((folder / f"{part}.pem").read_text() in contents for part in ("key", "certificate", "authority"))
        assert {path.stat().st_mode & 0o77 for path in [folder / "key.pem", *folder.glob("client.p12*")]} == {0}


def refuse():
    run("partition create taken")
    run("operator add ann --out ann")
    before = run("client list"), run("partition list")
    signed = Path("clients/p521/in").read_bytes()
    Path("forged.der").write_bytes(signed[:-1] + bytes([signed[-1] ^ 1]))
    Path("two.pem").write_text(Path("ca/in").read_text() + Path("ann/certificate.pem").read_text())
    tool(f"openssl x509 -req -in {request('old')} -key old/key.pem -days -1 -out expired.pem")
    for options, text in [
        ("--csr forged.der", "signature"),
        ("--csr " + request("weak", "rsa:1024"), "too weak"),
        ("--certificate " + request("p224", P256.replace("256", "224"), more="-x509"), "not supported"),
        ("--key-type rsa:1024", "rsa:2048"),
        ("--days 0", "--days"),
        ("--csr old/in --pkcs12", "cannot be used with"),
        ("--pkcs12 --password-file /dev/null", "empty"),
        ("--csr v1.der", "--certificate"),
        ("--certificate old/in", "--csr"),
        ("--certificate two.pem", "not one chain"),
        ("--certificate expired.pem", "expired"),
        ("--certificate clients/db/authority.pem", "group's CA"),
        ("--certificate ann/certificate.pem", "the operator 'ann'"),
        ("--csr clients/v1/in", "the client 'v1'"),
        ("--csr old/in --out clients/db", "already exists"),
        ("--partition none", "no partition"),
    ]:
        fails(f"client add new --kmip {options}", text)
    for taken in "taken", "default":
        fails(f"client add {taken} --kmip", f"--partition {taken}")
    fails("client add db --kmip", "a client 'db' already exists")
    fails("client renew none --out new", "no client")
    assert (run("client list"), run("partition list")) == before and os.listdir("new") == []
    shutil.copy("ca/in", "ca/certificate.pem")
    for folder in "ann", "ca":
        shutil.copy("clients/db/authority.pem", folder)
        assert is_refused(lambda folder=folder: Connection(folder))
    run("client add taken --kmip --partition taken --keys protected")
    assert (shown("taken")["grants"], shown("taken")["keys"]) == ({"taken": "officer"}, "protected")


def repeat():
    # This is the folder of a command whose answer was lost.
    os.rename("clients/ed/key.pem", "clients/ed/client-ed.pending-key.pem")
    os.remove("clients/ed/certificate.pem")
    run("client add ed --kmip --key-type ed25519 --out clients/ed")
    fetches("ed")
    again = "client add csr --kmip --csr clients/csr/in --out clients/csr"
    run(again)
    run("client set csr --keys protected")
    fails(again, "already exists")
    assert shown("csr")["keys"] == "protected"


def newer_than_backup():
    return re.findall(r"backup lacks the certificate of the client (\w+)", output("status").stdout)


def renew():
    run("backup create before.backup")
    assert "client renew rsa" in output("status").stdout
    old = Connection("clients/rsa")
    old.locate()
    run("client add rsa --replace --out clients/rsa2")
    assert is_refused(lambda: Connection("clients/rsa")) and "client renew rsa" not in output("status").stdout
    assert old.socket.recv(1) == b""
    assert "2048 bit" in tool("openssl x509 -in clients/rsa2/certificate.pem -text")
    fails("client add new --kmip --certificate clients/rsa/certificate.pem", "the client 'rsa'")

    renewed = run("client renew csr --csr clients/csr/in --days 99 --out clients/csr")
    assert (days_until(renewed["expires"]), renewed["overlap_ends"]) == (99, None)

    assert days_until(run("client renew db --overlap 2d --out clients/db2")["overlap_ends"]) == 2
    fetches("db")
    assert "old certificate of the client db" in output("status").stdout
    until(lambda: fetches("db2") or "old certificate of the client db" not in output("status").stdout)

    end = run("client renew ed --overlap 5d --out uninstalled")["overlap_ends"]
    for number in range(9):
        assert f"works until {end}" in output(f"client renew ed --out uninstalled{number}").stdout
    fetches("ed")

    added = run("client add late --kmip")
    assert added["kmip_servers"] == [f"127.0.0.1:{port(member)}" for member in (0, 1)] and "warning" not in added
    until(lambda: newer_than_backup() == ["db", "ed", "late", "rsa"])
    run("backup create after.backup")
    until(lambda: newer_than_backup() == [])


def until(is_recorded):
    """A member that does not reach the primary in time records a certificate at a later connection."""
    assert any(is_recorded() for _ in range(20))


def watch():
    """A client of the module has no expiry until it uses KMIP."""
    def lists_key(folder):
        line = f"env KEYRAFT_CONFIG={folder}/client.toml pkcs11-tool --module {os.environ['KMIP_MODULE']} -O --login -p x"
        return "of-default" in tool(line)

    for client in "web", "plain":
        run(f"client add {client} --out {client}")
        run(f"client set {client} --login certificate")
    run("client renew web --key-type rsa:2048 --out web2")
    assert lists_key("web") and lists_key("web2")
    # Only a plain `client add` counts on the module's renewals.
    run("client add readable --keys readable --out readable")
    run("client add short --out short")
    Path("kmip-ca.pem").write_text(run("client authority --kmip")["authority"])
    tool(f"openssl x509 -in readable/certificate.pem -checkend {3600 * 86400}")
    tool("openssl verify -CAfile kmip-ca.pem readable/certificate.pem")
    end = tool("openssl x509 -in short/certificate.pem -noout -enddate").strip().removeprefix("notAfter=")
    assert round((ssl.cert_time_to_seconds(end) - datetime.now(UTC).timestamp()) / 86400) == 180
    assert [shown(client)["expires"] for client in ("web", "plain")] == [None, None]
    until(lambda: Connection("plain", member=1).locate() and shown("plain")["expires"])
    assert (days_until(shown("plain")["expires"]), shown("plain")["keys"]) == (180, "protected")


def fetch():
    for folder in FOLDERS:
        fetches(folder)


def resume():
    assert all(is_refused(lambda name=folder: Connection(f"clients/{name}")) for folder in ("db2", "csr"))
    run("client resume db")
    fetches("db2")
    assert is_refused(lambda: Connection("clients/csr"))
    run("client resume --all")


def after_three_days():
    assert is_refused(lambda: Connection("clients/db"))
    run("client renew db --out clients/db3")
    assert newer_than_backup() == ["db"]
    fetches("db2")
    fetches("db3")
    assert is_refused(lambda: Connection("clients/db")), "the next overlap does not bring it back"
    run("client set db --revoke-old-keys")
    assert is_refused(lambda: Connection("clients/db2"))
    run("client renew db --certificate clients/db/certificate.pem --out clients/db")
    fetches("db")


for step in sys.argv[1:]:
    globals()[step]()
