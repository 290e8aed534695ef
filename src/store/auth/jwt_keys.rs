//! Keys of signed tokens: reads them in the forms that etcd accepts, and signs and verifies with them.
//!
//! The JWT library lacks ES512, so that method uses the library's cryptographic backend directly.

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{
        ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED,
        ECDSA_P384_SHA384_FIXED_SIGNING, ECDSA_P521_SHA512_FIXED, ECDSA_P521_SHA512_FIXED_SIGNING, ED25519,
        EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, ParsedPublicKey, RSA_PKCS1_2048_8192_SHA256, RsaKeyPair,
        VerificationAlgorithm,
    },
};
use base64_simd::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, crypto};
use x509_parser::{
    pem::Pem,
    prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate},
};

type KeyResult<T> = Result<T, Box<dyn std::error::Error>>;

/// A signature algorithm of JWT.
#[derive(Clone, Copy, Debug)]
pub(super) enum Method {
    Library(Algorithm),
    Es512,
}

impl Method {
    pub(super) fn parse(name: &str) -> Option<Method> {
        // Fails only if a provider is already installed, for example by another member in the same process.
        let _ = crypto::aws_lc::DEFAULT_PROVIDER.install_default();
        if name == "ES512" { Some(Method::Es512) } else { name.parse().ok().map(Method::Library) }
    }
}

/// A private key, or the secret of HMAC.
pub(super) enum SigningKey {
    Library(Algorithm, EncodingKey),
    Es512(EcdsaKeyPair),
}

impl SigningKey {
    /// Reads a key in PKCS #8, PKCS #1 or SEC 1. Also returns the key that verifies its signatures.
    pub(super) fn read(method: Method, text: &[u8]) -> KeyResult<(SigningKey, VerifyingKey)> {
        let ecdsa = |curve, name: &str| -> KeyResult<EcdsaKeyPair> {
            let pair = EcdsaKeyPair::from_private_key_der(curve, &first_block(text)?);
            Ok(pair.map_err(|error| format!("not a private key on the curve {name} ({error})"))?)
        };
        let Method::Library(algorithm) = method else {
            let pair = ecdsa(&ECDSA_P521_SHA512_FIXED_SIGNING, "P-521")?;
            let public = VerifyingKey::new(method, pair.public_key().as_ref())?;
            return Ok((SigningKey::Es512(pair), public));
        };
        let (private, public) = match algorithm.family() {
            AlgorithmFamily::Hmac => (EncodingKey::from_secret(text)?, text.to_vec()),
            AlgorithmFamily::Rsa => {
                let key = EncodingKey::from_rsa_pem(text)?;
                let pair = RsaKeyPair::from_der(key.as_bytes());
                let pair = pair.map_err(|error| format!("not an RSA key of 2048 to 8192 bits ({error})"))?;
                (key, pair.public_key().as_ref().to_vec())
            }
            AlgorithmFamily::Ec => {
                let pair = match algorithm {
                    Algorithm::ES256 => ecdsa(&ECDSA_P256_SHA256_FIXED_SIGNING, "P-256")?,
                    _ => ecdsa(&ECDSA_P384_SHA384_FIXED_SIGNING, "P-384")?,
                };
                (EncodingKey::from_ec_der(pair.to_pkcs8v1()?.as_ref()), pair.public_key().as_ref().to_vec())
            }
            AlgorithmFamily::Ed => {
                let key = EncodingKey::from_ed_pem(text)?;
                let pair = Ed25519KeyPair::from_pkcs8(key.as_bytes())?;
                (key, pair.public_key().as_ref().to_vec())
            }
        };
        Ok((SigningKey::Library(algorithm, private), VerifyingKey::new(method, &public)?))
    }

    /// Returns the signature in the encoding of a token.
    pub(super) fn sign(&self, message: &[u8]) -> KeyResult<String> {
        Ok(match self {
            SigningKey::Library(algorithm, key) => crypto::sign(message, key, *algorithm)?,
            SigningKey::Es512(pair) => URL_SAFE_NO_PAD.encode_to_string(pair.sign(&SystemRandom::new(), message)?),
        })
    }
}

/// A public key, or the secret of HMAC.
pub(super) enum VerifyingKey {
    Library(Algorithm, DecodingKey),
    Es512(ParsedPublicKey),
}

impl VerifyingKey {
    /// Reads a public key, or takes it from a certificate.
    pub(super) fn read(method: Method, text: &[u8]) -> KeyResult<VerifyingKey> {
        if matches!(method, Method::Library(algorithm) if algorithm.family() == AlgorithmFamily::Hmac) {
            return VerifyingKey::new(method, text);
        }
        let der = first_block(text)?;
        let certified = || X509Certificate::from_der(&der).map(|(_, parsed)| parsed.tbs_certificate.subject_pki);
        match SubjectPublicKeyInfo::from_der(&der).map(|(_, info)| info).or_else(|_| certified()) {
            Ok(info) => VerifyingKey::new(method, &info.subject_public_key.data),
            // PKCS #1 has no wrapper.
            Err(_) => VerifyingKey::new(method, &der),
        }
    }

    fn new(method: Method, key: &[u8]) -> KeyResult<VerifyingKey> {
        let parse = |kind: &'static dyn VerificationAlgorithm| {
            ParsedPublicKey::new(kind, key).map_err(|error| format!("not a public key for the sign-method ({error})"))
        };
        let Method::Library(algorithm) = method else {
            return Ok(VerifyingKey::Es512(parse(&ECDSA_P521_SHA512_FIXED)?));
        };
        let key = match (algorithm.family(), algorithm) {
            (AlgorithmFamily::Hmac, _) => DecodingKey::from_secret(key)?,
            (AlgorithmFamily::Rsa, _) => parse(&RSA_PKCS1_2048_8192_SHA256).map(|_| DecodingKey::from_rsa_der(key))?,
            (_, Algorithm::ES256) => parse(&ECDSA_P256_SHA256_FIXED).map(|_| DecodingKey::from_ec_der(key))?,
            (AlgorithmFamily::Ec, _) => parse(&ECDSA_P384_SHA384_FIXED).map(|_| DecodingKey::from_ec_der(key))?,
            (AlgorithmFamily::Ed, _) => parse(&ED25519).map(|_| DecodingKey::from_ed_der(key))?,
        };
        Ok(VerifyingKey::Library(algorithm, key))
    }

    /// Returns true if `signature`, in the encoding of a token, is valid for the message.
    pub(super) fn verifies(&self, message: &[u8], signature: &str) -> bool {
        match self {
            VerifyingKey::Library(algorithm, key) => {
                crypto::verify(signature, message, key, *algorithm).unwrap_or(false)
            }
            VerifyingKey::Es512(key) => URL_SAFE_NO_PAD
                .decode_to_vec(signature)
                .is_ok_and(|signature| key.verify_sig(message, &signature).is_ok()),
        }
    }
}

/// Returns the content of the first PEM block. Skips the parameters that `openssl ecparam` writes before a key.
fn first_block(text: &[u8]) -> KeyResult<Vec<u8>> {
    let mut blocks = Pem::iter_from_buffer(text).map_while(Result::ok);
    Ok(blocks.find(|block| block.label != "EC PARAMETERS").ok_or("holds no PEM block")?.contents)
}
