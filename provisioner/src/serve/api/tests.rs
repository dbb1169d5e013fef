use super::*;

#[test]
fn a_path_is_found_with_its_segment_and_nothing_near_it_is() {
    assert!(matches!(
        find("POST", "/v1/nodes/a/approve"),
        RouteMatch::Route(ApiRoute::Operator(OperatorRoute::Approve), Some("a"))
    ));
    assert!(matches!(find("GET", "/v1/nodes/a/approve"), RouteMatch::OtherMethod));
    for path in ["/v1/nodes//approve", "/v1/nodes/a/b/approve", "/v1/status/", "/agent/hello/x", "", "/"] {
        assert!(matches!(find("POST", path), RouteMatch::Nothing), "{path}");
    }
}

#[tokio::test]
async fn a_client_that_does_not_read_its_answer_is_disconnected() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (stream, _) = listener.accept().await.unwrap();
    prepare(&stream).unwrap();
    assert_eq!(socket2::SockRef::from(&stream).tcp_user_timeout().unwrap(), Some(ANSWER));
}
