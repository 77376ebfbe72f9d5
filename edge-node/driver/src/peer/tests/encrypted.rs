//! Tests peer encryption against an eavesdropper, and with an older release on one side.

use super::*;
use futures_lite::{AsyncReadExt, AsyncWriteExt};
use weir_client::{LocalNode, MemoryConnection};
use weir_protocol::wire::Frame;

const TLS: u8 = 0x16;

/// A proxy that eavesdrops between two gateways.
#[derive(Default)]
struct Middle {
    /// The bytes that both sides have sent.
    heard: RefCell<Vec<u8>>,
    /// Whether it closes connections that start with TLS.
    refuses_tls: bool,
}

impl Middle {
    /// Starts forwarding to `to`, and returns the address to connect to.
    async fn listen(self: &Rc<Middle>, to: &str, on: &Rc<LocalExecutor<'static>>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (middle, to, executor) = (self.clone(), to.to_string(), on.clone());
        let accept = async move {
            loop {
                let (dialer, _) = listener.accept().await.unwrap();
                let mut first = [0];
                dialer.peek(&mut first).await.unwrap();
                if first == [TLS] && middle.refuses_tls {
                    continue;
                }
                let listener = TcpStream::connect(&to).await.unwrap();
                let ways = [(dialer.clone(), listener.clone()), (listener, dialer)];
                for (from, to) in ways {
                    executor.spawn(middle.clone().carry(from, to)).detach();
                }
            }
        };
        on.spawn(accept).detach();
        address
    }

    async fn carry(self: Rc<Middle>, mut from: TcpStream, mut to: TcpStream) {
        let mut bytes = [0; 4096];
        while let Ok(read @ 1..) = from.read(&mut bytes).await {
            self.heard.borrow_mut().extend(&bytes[..read]);
            if to.write_all(&bytes[..read]).await.is_err() {
                break;
            }
        }
        let _ = to.close().await;
    }
}

#[test]
fn an_eavesdropper_cannot_read_peer_traffic() {
    run(async |executor| {
        let one = Plan::new(1, &[1, 2]).make(executor).await;
        let two = Plan::new(2, &[1, 2]).make(executor).await;
        let middle = Rc::new(Middle::default());
        one.join_at(&[(2, middle.listen(&two.address, executor).await)], 1);
        two.join_at(&[], 1);
        two.until(|it| it.is_up(1)).await;
        one.until(|it| it.is_up(2)).await;
        one.peers.send(NodeId(2), quorum("the pressure is 21.5"));
        two.until(|it| it.messages.borrow().len() == 1).await;
        let heard = middle.heard.borrow();
        assert_eq!(heard[0], TLS);
        // The gateways' identities are hidden, too.
        for words in [b"the pressure".as_slice(), b"127.0.0.1:1", &CLUSTER] {
            assert!(!heard.windows(words.len()).any(|heard| heard == words), "{words:?}");
        }
    });
}

#[test]
fn blocking_tls_does_not_downgrade_the_connection() {
    run(async |executor| {
        let one = Plan::new(1, &[1, 2]).make(executor).await;
        let two = Plan::new(2, &[1, 2]).make(executor).await;
        let middle = Rc::new(Middle { refuses_tls: true, ..Middle::default() });
        one.join_at(&[(2, middle.listen(&two.address, executor).await)], 1);
        two.join_at(&[], 1);
        until(|| one.logged("both support TLS") && two.logged("both support TLS")).await;
        assert_eq!((one.heard(), two.heard()), (vec![], vec![]));
        // Once the site is at that feature level, a plain connection is not even tried.
        one.level.set(TLS_VERSION);
        one.join_at(&[(2, middle.listen(&two.address, executor).await)], 1);
        until(|| one.logged("at the start of the TLS handshake")).await;
    });
}

/// Acts as gateway 2 of an older release, which reads a ClientHello as an oversized frame.
async fn older(executor: &Rc<LocalExecutor<'static>>, secret: &'static [u8]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serve = async move {
        let (keys, mut failed_handshakes, mut greeted) = (Keys::new().unwrap(), 0, Vec::new());
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let mut first = [0];
            stream.peek(&mut first).await.unwrap();
            let plain = secret.strip_suffix(b"\r").filter(|_| failed_handshakes % 2 == 1);
            failed_handshakes += 1;
            if first == [TLS] {
                continue;
            }
            let mut hello = Hello::new(NodeId(2), [2; 16], [2; 16], [failed_handshakes; 32]);
            (hello.cluster, hello.version) = (Some(CLUSTER), TLS_VERSION - 1);
            let handshake = |_| Ok(Handshake::listen(plain.unwrap_or(secret), hello));
            greeted.extend(greet::listen(stream, handshake, &keys, TIMES.step_max).await);
        }
    };
    executor.spawn(serve).detach();
    address
}

#[test]
fn an_older_release_is_dialed_without_tls_whatever_its_secret_ends_with() {
    const WINDOWS: &[u8] = b"thirty-two bytes of good secret!\r";
    run(async |executor| {
        for (own, others) in
            [(SECRET, SECRET), (SECRET, WINDOWS), (WINDOWS, SECRET), (WINDOWS, WINDOWS)]
        {
            let one = Plan { secret: own, ..Plan::new(1, &[1, 2]) }.make(executor).await;
            one.join_at(&[(2, older(executor, others).await)], 1);
            one.until(|it| it.is_up(2)).await;
        }
    });
}

/// Connects an internal client of a gateway to gateway 2.
fn client(of: &Gateway, kafka: &str) -> MemoryConnection {
    let client = of.peers.port.connect_to(NodeId(2), kafka.into());
    let (opened, to) = of.opens.try_recv().unwrap();
    let To::Peer(node, kafka) = to else { panic!("{to:?}") };
    of.peers.executor.spawn(of.peers.clone().connect(node, kafka, opened)).detach();
    client
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

#[test]
fn an_internal_client_reaches_another_gateway() {
    run(async |executor| {
        let one = Plan::new(1, &[1, 2]).make(executor).await;
        let two = Plan::new(2, &[1, 2]).make(executor).await;
        one.join(&[&two], 1);
        two.join(&[&one], 1);
        let client = client(&one, "nowhere:1");
        // The first request tells the other gateway that this is no relay.
        client.requests.send(Bytes::from_static(b"first")).await.unwrap();
        let (served, to) = two.opens.recv().await.unwrap();
        assert!(matches!(to, To::Node));
        assert_eq!(served.requests.recv().await.unwrap(), "first");
        for request in [vec![1; 100], vec![2; FRAME_BYTES_MAX], Vec::new()] {
            client.requests.send(request.clone().into()).await.unwrap();
            assert!(served.requests.recv().await.unwrap() == request);
            let reply = sized(&request);
            let chunks = vec![reply[..4].to_vec().into(), reply[4..].to_vec().into()];
            served.replies.send(Frame(chunks)).await.unwrap();
            assert!(client.replies.recv().await.unwrap().0.concat() == reply);
        }
        // It is not one of the connections between the two.
        assert_eq!(two.heard().len().max(1), 1);
        drop(client);
        assert!(served.requests.recv().await.is_err());
    });
}

#[test]
fn a_client_reaches_an_older_release_at_its_kafka_listener() {
    run(async |executor| {
        let one = Plan::new(1, &[1, 2]).make(executor).await;
        one.join_at(&[(2, older(executor, SECRET).await)], 1);
        one.until(|it| it.is_up(2)).await;
        let kafka = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = client(&one, &kafka.local_addr().unwrap().to_string());
        client.requests.send(Bytes::from_static(b"question")).await.unwrap();
        let (mut stream, _) = kafka.accept().await.unwrap();
        let mut request = [0; 12];
        stream.read_exact(&mut request).await.unwrap();
        assert_eq!(request[..], sized(b"question"));
        stream.write_all(&sized(b"answer")).await.unwrap();
        assert_eq!(client.replies.recv().await.unwrap().0.concat(), sized(b"answer"));
        drop(stream);
        assert!(client.replies.recv().await.is_err());
    });
}
