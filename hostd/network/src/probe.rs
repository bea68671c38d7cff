//! One health check of one endpoint.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};

use berth_model::network::HealthCheck;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

static TLS: LazyLock<TlsConnector> = LazyLock::new(|| {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, but is Berth's only cryptography")]
    let provider = rustls::crypto::ring::default_provider();
    let verifier = Arc::new(AnyCertificate(provider.signature_verification_algorithms.supported_schemes()));
    let builder = ClientConfig::builder_with_provider(Arc::new(provider)).with_safe_default_protocol_versions();
    let builder = builder.expect("the provider supports the default versions").dangerous();
    let mut config = builder.with_custom_certificate_verifier(verifier).with_no_client_auth();
    // A new client needs the whole handshake, so the check makes one too.
    config.resumption = Resumption::disabled();
    Arc::new(config).into()
});

/// Endpoints have certificates of authorities that hosts do not know, and a check sends nothing secret.
#[derive(Debug)]
struct AnyCertificate(Vec<SignatureScheme>);

/// Whether the endpoint passes. The caller limits the time.
pub(crate) async fn probe(
    endpoint: IpAddr,
    HealthCheck { port, http_path, is_https }: &HealthCheck,
) -> io::Result<bool> {
    let address = SocketAddr::new(endpoint, *port);
    let connection = TcpStream::connect(address).await?;
    match http_path {
        None => Ok(true),
        Some(path) if *is_https => answers(TLS.connect(endpoint.into(), connection).await?, address, path).await,
        Some(path) => answers(connection, address, path).await,
    }
}

async fn answers(mut stream: impl AsyncRead + AsyncWrite + Unpin, address: SocketAddr, path: &str) -> io::Result<bool> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nUser-Agent: berth\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut status = [0; "HTTP/1.1 2".len()];
    stream.read_exact(&mut status).await?;
    Ok(matches!(status, [b'H', b'T', b'T', b'P', .., b' ', b'2' | b'3']))
}

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use rustls::ServerConfig;
    use rustls::pki_types::PrivatePkcs8KeyDer;
    use tokio::io::{AsyncBufReadExt as _, BufReader};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    /// Answers over TLS with the status that the path names.
    async fn serve(listener: TcpListener) {
        let own = rcgen::generate_simple_self_signed(["other.example".to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(own.signing_key.serialize_der());
        let config = ServerConfig::builder_with_provider(Arc::clone(TLS.config().crypto_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![own.cert.der().clone()], key.into());
        let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
        while let Ok((connection, _)) = listener.accept().await {
            let Ok(stream) = acceptor.accept(connection).await else { continue };
            let (mut stream, mut request) = (BufReader::new(stream), String::new());
            stream.read_line(&mut request).await.unwrap();
            stream
                .write_all(format!("HTTP/1.1 {} X\r\n\r\n", &request["GET /".len()..][..3]).as_bytes())
                .await
                .unwrap();
            stream.flush().await.unwrap();
        }
    }

    #[tokio::test]
    async fn https_check_needs_a_good_status_and_no_trust() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(listener));
        for (path, is_https, passes) in [("/200", true, true), ("/503", true, false), ("/200", false, false)] {
            let check = HealthCheck { port: address.port(), http_path: Some(path.into()), is_https };
            assert_eq!(matches!(probe(address.ip(), &check).await, Ok(true)), passes, "{check:?}");
        }
    }
}
