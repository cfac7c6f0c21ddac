//! The templates of new token objects. Pure. The virtual slot completes them with its defaults: keys are
//! sensitive, not extractable, and have all usages that their type supports.

use cryptoki_sys::CKR_ARGUMENTS_BAD;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, Mechanism, ObjectClass, RequestId,
    can_have_usage, usages_of,
};
use keyraft_core::key_encoding::{PrivateKey, PublicKey};
use keyraft_protocol::{ApiError, BatchPart, CreateMethod, FailureKind, SecretBytes};

/// The usages that belong together in a key pair: of the private and of the public key.
const PAIRED_USAGES: [(A, A); 5] = [
    (A::SIGN, A::VERIFY),
    (A::SIGN_RECOVER, A::VERIFY_RECOVER),
    (A::DECRYPT, A::ENCRYPT),
    (A::UNWRAP, A::WRAP),
    (A::DECAPSULATE, A::ENCAPSULATE),
];

/// The attributes that both keys of a pair have in common.
const PAIRED_ATTRIBUTES: [A; 3] = [A::LABEL, A::ID, A::SUBJECT];

/// The source of a new object.
#[derive(Clone, Debug)]
pub enum NewObject {
    /// A secret key or a key pair that a token generates.
    Generated(KeyAlgorithm),
    /// A secret key by its value, or a key pair by its private key in PKCS#8.
    Key(KeyAlgorithm, SecretBytes),
    /// A private key in PKCS#8, whose public key exists already.
    PrivateKey(KeyAlgorithm, SecretBytes),
    /// A public key by its SubjectPublicKeyInfo.
    PublicKey(KeyAlgorithm, Vec<u8>),
    /// An X.509 certificate in DER.
    Certificate(Vec<u8>),
    /// The value of a data object.
    Data(SecretBytes),
}

impl NewObject {
    /// Its class: for a key pair that of the private key.
    pub fn class(&self) -> ObjectClass {
        match self {
            Self::Generated(algorithm) | Self::Key(algorithm, _) => algorithm.resident_class(),
            Self::PrivateKey(..) => ObjectClass::PrivateKey,
            Self::PublicKey(..) => ObjectClass::PublicKey,
            Self::Certificate(_) => ObjectClass::Certificate,
            Self::Data(_) => ObjectClass::Data,
        }
    }

    /// The type of a key.
    pub fn algorithm(&self) -> Option<KeyAlgorithm> {
        match self {
            Self::Generated(algorithm)
            | Self::Key(algorithm, _)
            | Self::PrivateKey(algorithm, _)
            | Self::PublicKey(algorithm, _) => Some(*algorithm),
            Self::Certificate(_) | Self::Data(_) => None,
        }
    }

    /// The function of PKCS#11 that creates it. `attributes` are those that differ from the defaults. For a key
    /// pair they are those of the private key. `request` identifies the change.
    ///
    /// # Errors
    /// The value is invalid, or the attributes contradict each other or the key type.
    pub fn create_method(
        &self,
        attributes: &Attributes,
        request: RequestId,
    ) -> Result<CreateMethod, ApiError> {
        Ok(self.batch_part(attributes, request)?.method())
    }

    /// The same within a batch, where an imported private key gets its public key.
    pub fn batch_part(&self, attributes: &Attributes, request: RequestId) -> Result<BatchPart, ApiError> {
        let mut template = self.template(attributes)?;
        if self.class() == ObjectClass::PrivateKey {
            // Applications match the keys of a pair by their common CKA_ID.
            let id = request.client.nonce.wrapping_add(request.sequence);
            template.entry(A::ID).or_insert_with(|| V::Bytes(id.to_be_bytes().to_vec()));
        }
        let Self::Generated(algorithm) = self else {
            template.extend(self.value()?);
            return Ok(match self {
                Self::Key(algorithm, _) if algorithm.is_pair() => BatchPart::CreatePair {
                    public: Self::token_object(of_public_key(&template)),
                    private: template,
                },
                _ => BatchPart::Create(template),
            });
        };
        let mechanism = Mechanism::plain(algorithm.generator());
        if algorithm.is_pair() {
            let mut public = Self::token_object(of_public_key(&template));
            public.extend(algorithm.size_attributes());
            return Ok(BatchPart::GeneratePair { mechanism, public, private: template });
        }
        if let KeyAlgorithm::Hmac { hash, .. } = algorithm {
            // Its generator is that of generic secrets.
            template.insert(A::KEY_TYPE, V::Number(hash.key_type()));
        }
        template.extend(algorithm.size_attributes());
        Ok(BatchPart::Generate(mechanism, template))
    }

    /// The template without the value.
    fn template(&self, attributes: &Attributes) -> Result<Attributes, ApiError> {
        let class = self.class();
        let mut usages = Vec::new();
        if let Some(algorithm) = self.algorithm() {
            check_key(class, algorithm, attributes)?;
            usages.extend(usages_of(class, algorithm.key_type()));
        }
        let mut template = Self::token_object(attributes.clone());
        // Callers may name the usages of all classes and key types.
        template.retain(|attribute, _| !attribute.is_usage() || usages.contains(attribute));
        // Signatures with recovery are only permitted on request.
        for recovery in [A::SIGN_RECOVER, A::VERIFY_RECOVER] {
            if usages.contains(&recovery) {
                template.entry(recovery).or_insert(V::Bool(false));
            }
        }
        Ok(template)
    }

    fn token_object(mut template: Attributes) -> Attributes {
        template.insert(A::TOKEN, V::Bool(true));
        template
    }

    /// The attributes that contain the value of an imported object, with its class and type.
    fn value(&self) -> Result<Attributes, ApiError> {
        let mut value = match self {
            Self::Generated(_) => Attributes::new(),
            Self::Key(algorithm, value) | Self::PrivateKey(algorithm, value) if algorithm.is_pair() => {
                let key = PrivateKey::parse(&value.0).filter(|key| key.algorithm == *algorithm);
                let key =
                    key.ok_or_else(|| value_error("the value is no PKCS#8 private key of this type"))?;
                let values = key.attributes().map(|(attribute, value)| (attribute, V::Bytes(value.to_vec())));
                values.chain(algorithm.parameters_attribute()).collect()
            }
            Self::Key(algorithm, value) | Self::PrivateKey(algorithm, value) => {
                let bytes = value.0.len() as u64;
                if KeyAlgorithm::of_secret(algorithm.key_type(), bytes) != Some(*algorithm) {
                    return Err(value_error("the value is not a key of this type"));
                }
                bytes_in(A::VALUE, &value.0)
            }
            Self::PublicKey(algorithm, spki) => {
                let key = PublicKey::parse(spki).filter(|key| key.algorithm() == *algorithm);
                let spki_error =
                    || value_error("the value is no SubjectPublicKeyInfo (DER) of this key type");
                bytes_in(A::PUBLIC_KEY_INFO, key.ok_or_else(spki_error)?.spki())
            }
            Self::Certificate(der) => {
                const X509: u64 = 0;
                let mut value = bytes_in(A::VALUE, der);
                value.insert(A::CERTIFICATE_TYPE, V::Number(X509));
                value
            }
            Self::Data(value) => bytes_in(A::VALUE, &value.0),
        };
        value.insert(A::CLASS, V::Number(self.class().number()));
        value.extend(self.algorithm().map(|algorithm| (A::KEY_TYPE, V::Number(algorithm.key_type()))));
        Ok(value)
    }
}

/// The attributes of a public key that follow from those of its private key.
pub fn of_public_key(private: &Attributes) -> Attributes {
    let shared = PAIRED_ATTRIBUTES.map(|attribute| (attribute, attribute));
    let pairs = PAIRED_USAGES.into_iter().chain(shared);
    pairs.filter_map(|(from, to)| Some((to, private.get(&from)?.clone()))).collect()
}

fn bytes_in(attribute: A, bytes: &[u8]) -> Attributes {
    Attributes::from([(attribute, V::Bytes(bytes.to_vec()))])
}

fn value_error(text: &str) -> ApiError {
    ApiError::pkcs11(CKR_ARGUMENTS_BAD, text)
}

/// Refuses what the virtual slot would silently change: it does not grant usages that the key type does not
/// support, and makes readable keys extractable.
fn check_key(class: ObjectClass, algorithm: KeyAlgorithm, attributes: &Attributes) -> Result<(), ApiError> {
    let error = |text: String| Err(ApiError::new(FailureKind::BadRequest, text));
    let has = |attribute: &A, value| attributes.get(attribute) == Some(&V::Bool(value));
    let key_type = algorithm.key_type();
    let unsupported =
        |usage: &&A| usage.is_usage() && has(usage, true) && !can_have_usage(class, key_type, **usage);
    if let Some(usage) = attributes.keys().find(unsupported) {
        let is_of_public_key =
            |(private, public): &&(A, A)| public == usage && can_have_usage(class, key_type, *private);
        return error(match PAIRED_USAGES.iter().find(is_of_public_key) {
            Some((private, _)) => format!(
                "a private key of type {algorithm} cannot have {usage}: allow {private}, which gives that to its public key"
            ),
            None => format!("a key of type {algorithm} cannot have {usage}"),
        });
    }
    if has(&A::SENSITIVE, false) && !has(&A::EXTRACTABLE, true) {
        return error(
            "a key with CKA_SENSITIVE=false can be read by definition: set CKA_EXTRACTABLE=true \
                    as well"
                .into(),
        );
    }
    Ok(())
}

#[cfg(test)]
#[path = "tests/template.rs"]
mod tests;
