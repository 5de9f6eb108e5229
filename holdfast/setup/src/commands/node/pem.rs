//! Converts certificates and keys between PEM, which files use, and DER, which a join token uses.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Returns the first certificate in a PEM text as DER.
pub(super) fn certificate(text: &str) -> anyhow::Result<Vec<u8>> {
    Ok(CertificateDer::from_pem_slice(text.as_bytes())?.to_vec())
}

pub(super) fn certificates(text: &str) -> anyhow::Result<Vec<Vec<u8>>> {
    let each = CertificateDer::pem_slice_iter(text.as_bytes());
    Ok(each.map(|der| der.map(|der| der.to_vec())).collect::<Result<_, _>>()?)
}

pub(super) fn key(text: &str) -> anyhow::Result<Vec<u8>> {
    Ok(PrivateKeyDer::from_pem_slice(text.as_bytes())?.secret_der().to_vec())
}

pub(super) fn of_certificate(der: &[u8]) -> String {
    encode("CERTIFICATE", der)
}

pub(super) fn of_key(der: &[u8]) -> String {
    encode("PRIVATE KEY", der)
}

/// Encodes DER as PEM with the label `what`.
fn encode(what: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let lines: Vec<&str> = (0..text.len())
        .step_by(64)
        .map(|at| &text[at..text.len().min(at + 64)])
        .collect();
    format!("-----BEGIN {what}-----\n{}\n-----END {what}-----\n", lines.join("\n"))
}
