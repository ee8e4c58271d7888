use std::{
    net::SocketAddr,
    task::{Context, Poll},
    time::Duration,
};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;

use super::*;
use crate::{
    clock,
    net::{KeepaliveStream, TcpListener, TcpStream},
};

/// A certificate authority for tests.
struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new(name: &str) -> Authority {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        Authority(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    /// Writes a new key, and a certificate for `host` that expires in `seconds`.
    fn sign(&self, folder: &TempDir, host: &str, seconds: i64) -> Files {
        let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let end = i64::try_from(clock::wall_ms() / 1000).unwrap() + seconds;
        let end = std::time::UNIX_EPOCH + Duration::from_secs(end.try_into().unwrap());
        params.not_after = end.into();
        let key = KeyPair::generate().unwrap();
        let file = |name: &str| folder.path().join(name);
        fs::write(file("a.crt"), params.signed_by(&key, &self.0).unwrap().pem()).unwrap();
        fs::write(file("a.key"), key.serialize_pem()).unwrap();
        fs::write(file("ca.crt"), self.0.pem()).unwrap();
        Files { certificate: file("a.crt"), key: file("a.key"), authority: Some(file("ca.crt")) }
    }

    /// New credentials for `host`, signed by this authority.
    fn credentials(&self, host: &str) -> Arc<Credentials> {
        Credentials::load(self.sign(&tempfile::tempdir().unwrap(), host, 1000)).unwrap()
    }
}

/// Connects `client` to `server`, and returns the server's result, then the client's.
async fn meet(
    server: &PeerTls,
    client: &PeerTls,
) -> (Option<MaybeTls<KeepaliveStream>>, io::Result<MaybeTls<KeepaliveStream>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let accept = async {
        let mut accepted = server.accept(listener.accept().await.unwrap().0, None).await;
        // An HTTP/2 server sends first.
        if let Some(stream) = &mut accepted {
            stream.write_all(b"!").await.unwrap();
            stream.flush().await.unwrap();
        }
        accepted
    };
    let connect = async {
        client.connect(&address.to_string(), TcpStream::connect(address).await.unwrap(), None).await
    };
    tokio::join!(accept, connect)
}

#[tokio::test]
async fn both_sides_need_a_certificate_of_the_same_authority() {
    let ours = Authority::new("ours");
    let theirs = Authority::new("theirs");
    let peer = |authority: &Authority, host: &str| PeerTls::new(authority.credentials(host), true);
    let (accepted, connected) = meet(&peer(&ours, "127.0.0.1"), &peer(&ours, "10.0.0.1")).await;
    assert!(matches!(accepted, Some(MaybeTls::Tls(_))));
    assert_eq!(connected.unwrap().read_u8().await.unwrap(), b'!');

    let (accepted, connected) = meet(&peer(&ours, "127.0.0.1"), &peer(&theirs, "127.0.0.1")).await;
    assert!(accepted.is_none());
    assert_eq!(
        connected.unwrap_err().to_string(),
        "no TLS with it: its certificate is of another authority (CA)"
    );

    // The client trusts the server, which rejects the client's certificate only after the client's handshake has
    // completed.
    let folder = tempfile::tempdir().unwrap();
    let files = theirs.sign(&folder, "127.0.0.1", 1000);
    fs::write(folder.path().join("ca.crt"), ours.0.pem()).unwrap();
    let stranger = PeerTls::new(Credentials::load(files).unwrap(), true);
    let (accepted, connected) = meet(&peer(&ours, "127.0.0.1"), &stranger).await;
    assert!(accepted.is_none());
    let why = connected.unwrap_err().to_string();
    assert!(why.starts_with("no TLS with it: it does not accept our certificate"), "{why}");

    let (_, connected) = meet(&peer(&ours, "10.0.0.1"), &peer(&ours, "127.0.0.1")).await;
    let why = connected.unwrap_err().to_string();
    assert!(why.contains("its certificate is not accepted") && why.contains("10.0.0.1"), "{why}");
}

#[tokio::test]
async fn a_changed_certificate_is_used_and_a_broken_one_is_not() {
    let authority = Authority::new("ours");
    let folder = tempfile::tempdir().unwrap();
    let credentials = Credentials::load(authority.sign(&folder, "127.0.0.1", 1000)).unwrap();
    let server = PeerTls::new(Arc::clone(&credentials), true);
    let client = PeerTls::new(authority.credentials("127.0.0.1"), true);
    let (accepted, connected) = meet(&server, &client).await;
    let mut accepted = accepted.unwrap();
    let mut connected = connected.unwrap();
    assert!(!credentials.reload().unwrap());

    fs::write(folder.path().join("a.crt"), "nothing").unwrap();
    let why = credentials.reload().unwrap_err().to_string();
    assert!(why.ends_with("a.crt: there is no certificate in PEM format in it"), "{why}");
    assert!(meet(&server, &client).await.1.is_ok());

    // A new certificate whose key file has not been replaced yet.
    let key = fs::read(folder.path().join("a.key")).unwrap();
    authority.sign(&folder, "127.0.0.2", 2000);
    let new_key = fs::read(folder.path().join("a.key")).unwrap();
    fs::write(folder.path().join("a.key"), key).unwrap();
    let why = credentials.reload().unwrap_err().to_string();
    assert!(why.contains("a.key belongs to another certificate"), "{why}");

    fs::write(folder.path().join("a.key"), new_key).unwrap();
    assert!(credentials.reload().unwrap());
    assert!(
        (1900..=2000).contains(&(credentials.expires() - i64::try_from(clock::wall_ms() / 1000).unwrap()))
    );
    let why = meet(&server, &client).await.1.unwrap_err().to_string();
    assert!(why.contains("127.0.0.2"), "the new certificate is for another host: {why}");

    // The established connection survives the reload.
    accepted.write_all(b"?").await.unwrap();
    accepted.flush().await.unwrap();
    let mut said = [0; 2];
    connected.read_exact(&mut said).await.unwrap();
    assert_eq!(&said, b"!?");
}

#[tokio::test]
async fn without_tls_others_are_let_in_as_long_as_it_is_not_required() {
    let credentials = Authority::new("ours").credentials("127.0.0.1");
    for (required, answer) in [(false, b'!'), (true, 0)] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(b"PRI * HTTP/2.0").await.unwrap();
        let server = PeerTls::new(Arc::clone(&credentials), required);
        let accept = async {
            if let Some(mut stream) = server.accept(listener.accept().await.unwrap().0, None).await {
                stream.write_all(b"!").await.unwrap();
            }
        };
        let read = async {
            let first = client.read_u8().await.unwrap();
            drop(client);
            first
        };
        assert_eq!(tokio::join!(accept, read).1, answer, "{required}");
    }
}

/// A TLS listener for clients, its address, and a connector that it accepts.
async fn for_clients() -> (SocketListener, SocketAddr, TlsConnector) {
    let authority = Authority::new("ours");
    let credentials = authority.credentials("127.0.0.1");
    let config = credentials.current().client.clone().unwrap();
    let place = ListenEndpoint { address: "127.0.0.1:0".parse().unwrap(), tls: Some(credentials) };
    let listener = SocketListener::bind(place).await.unwrap();
    let address = listener.address();
    (listener, address, TlsConnector::from(config))
}

#[tokio::test]
async fn a_client_without_tls_is_told_so() {
    let (listener, address, _) = for_clients().await;
    let mut client = TcpStream::connect(address).await.unwrap();
    client.write_all(b"PING\r\n").await.unwrap();
    let accepted = listener.accept().await.unwrap().0;
    let read = async {
        let mut said = String::new();
        client.read_to_string(&mut said).await.unwrap();
        drop(client);
        said
    };
    let (opened, said) = tokio::join!(accepted.open(ApplicationProtocol::Redis, b"-use TLS"), read);
    assert!(opened.is_none());
    assert_eq!(said, "-use TLS");
}

#[tokio::test]
async fn bytes_count_as_written_once_the_socket_has_them() {
    const BYTES: usize = 8 << 20;
    let (listener, address, connector) = for_clients().await;
    let client = async {
        let stream = TcpStream::connect(address).await.unwrap();
        connector.connect(address.ip().into(), stream).await.unwrap()
    };
    let server =
        async { listener.accept().await.unwrap().0.open(ApplicationProtocol::Redis, b"").await.unwrap() };
    let (mut client, server) = tokio::join!(client, server);
    let (_reader, mut writer) = server.into_split();
    let sent: Vec<u8> = (0..BYTES).map(|at| (at % 251) as u8).collect();
    let mut written = 0;
    // Writes as replies are written: polled from any task, until the socket is full.
    let mut cx = Context::from_waker(std::task::Waker::noop());
    while let Poll::Ready(count) = writer.poll_write(&mut cx, &sent[written..]) {
        written += count.unwrap();
    }
    assert!(written < BYTES, "the client has read nothing");
    let rest = async {
        while written < BYTES {
            written += std::future::poll_fn(|cx| writer.poll_write(cx, &sent[written..])).await.unwrap();
        }
        std::future::poll_fn(|cx| writer.poll_shutdown(cx)).await.unwrap();
    };
    let read = async {
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        received
    };
    assert!(tokio::join!(rest, read).1 == sent);
}
