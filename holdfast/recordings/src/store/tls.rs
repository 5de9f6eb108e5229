//! Verifies an S3 server against `archive.ca`, which may hold the server's own self-signed certificate.

use std::sync::Arc;

use holdfast_config::tls::provider;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, Error, RootCertStore};

#[derive(Debug)]
struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    standard: Arc<WebPkiServerVerifier>,
}

/// Returns a TLS configuration that trusts only these certificates, each as a CA or as the server's own.
pub(super) fn trusting(trusted: Vec<CertificateDer<'static>>) -> Result<ClientConfig, Box<dyn std::error::Error>> {
    let mut roots = RootCertStore::empty();
    trusted
        .iter()
        .try_for_each(|certificate| roots.add(certificate.clone()))?;
    let standard = WebPkiServerVerifier::builder_with_provider(roots.into(), provider()).build()?;
    let verifier = Arc::new(Verifier { trusted, standard });
    Ok(ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth())
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.standard.verify_server_cert(own, chain, name, ocsp, now) {
            // `openssl req -x509` marks a self-signed certificate as a CA, and webpki refuses a CA as a server's
            // certificate. It has checked the dates by then, so only the trust and the name are left to check.
            Err(Error::InvalidCertificate(CertificateError::Other(why)))
                if matches!(why.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) =>
            {
                if !self.trusted.contains(own) {
                    return Err(CertificateError::UnknownIssuer.into());
                }
                verify_server_name(&own.try_into()?, name).map(|()| ServerCertVerified::assertion())
            }
            outcome => outcome,
        }
    }

    holdfast_config::delegate_signatures!(standard);
}

/// Explains the error if it is about the server's certificate.
pub(super) fn explain(mut error: &(dyn std::error::Error + 'static)) -> Option<String> {
    while let Some(inner) = error.downcast_ref().and_then(std::io::Error::get_ref) {
        error = inner;
    }
    match error.downcast_ref()? {
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::Other(_)) => {
            Some("the server's certificate is not trusted; set archive.ca to a file with it or with its CA".into())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_self_signed_certificate_must_be_the_configured_one_and_have_the_name_and_date() {
        let mut params = rcgen::CertificateParams::new(["s3.test".to_owned()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let [own, other] = [(); 2].map(|()| {
            params
                .self_signed(&rcgen::KeyPair::generate().unwrap())
                .unwrap()
                .der()
                .clone()
        });
        let mut roots = RootCertStore::empty();
        roots.add(own.clone()).unwrap();
        let verifier = Verifier {
            trusted: vec![own.clone()],
            standard: WebPkiServerVerifier::builder_with_provider(roots.into(), provider())
                .build()
                .unwrap(),
        };
        let accepts = |certificate, name: &str, unix_s| {
            let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(unix_s));
            verifier
                .verify_server_cert(certificate, &[], &name.try_into().unwrap(), &[], now)
                .is_ok()
        };
        assert!(accepts(&own, "s3.test", 1 << 30));
        assert!(!accepts(&other, "s3.test", 1 << 30));
        assert!(!accepts(&own, "other.test", 1 << 30));
        assert!(!accepts(&own, "s3.test", 1 << 40));
    }
}
