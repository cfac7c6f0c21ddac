"""Creates Barbican's master keys, stores secrets with its PKCS#11 plugin, and reads them after a restart."""

import base64
import json
import os
from types import SimpleNamespace

from barbican.cmd.barbican_manage import HSMCommands
from barbican.common.exception import P11CryptoPluginException
from barbican.plugin.crypto.base import DecryptDTO, EncryptDTO, GenerateDTO
from barbican.plugin.crypto.p11_crypto import CONF, P11CryptoPlugin

PROJECT = "project"


class Plugin(P11CryptoPlugin):
    def _call_pkcs11(self, func, *args, **kwargs):
        # The original repeats a failed call, which would hide the failure.
        return func(*args, **kwargs)

    def read(self, stored, kek):
        return self.decrypt(DecryptDTO(stored.cypher_text), kek, stored.kek_meta_extended, PROJECT)


manage = HSMCommands()
for command in (manage.gen_mkek, manage.gen_hmac, manage.check_mkek, manage.check_hmac):
    command(CONF)
    manage.pkcs11.finalize()

kek = SimpleNamespace(kek_label="project-kek", plugin_meta=None)
decrypted = 0
for mechanism in ("CKM_AES_CBC", "CKM_AES_GCM"):
    CONF.set_override("encryption_mechanism", mechanism, "p11_crypto_plugin")
    plugin = Plugin()
    plugin.bind_kek_metadata(kek)
    secrets = {secret: plugin.encrypt(EncryptDTO(secret), kek, PROJECT) for secret in map(os.urandom, (15, 32, 20_000))}
    generated = plugin.generate_symmetric(GenerateDTO("aes", 256, None), kek, PROJECT)
    plugin.pkcs11.finalize()

    plugin = Plugin()
    assert len(plugin.read(generated, kek)) == 32
    for secret, stored in secrets.items():
        assert secret not in stored.cypher_text
        assert plugin.read(stored, kek) == secret
        decrypted += 1
    plugin.pkcs11.finalize()

plugin = Plugin()
meta = json.loads(kek.plugin_meta) | {"hmac": base64.b64encode(bytes(32)).decode()}
try:
    plugin.read(generated, SimpleNamespace(kek_label="damaged", plugin_meta=json.dumps(meta)))
except P11CryptoPluginException as error:
    if "CKR_SIGNATURE_INVALID" not in str(error):
        raise
else:
    raise AssertionError("a project key with a wrong HMAC was used")
plugin.pkcs11.finalize()
print(f"decrypted {decrypted} secrets")
