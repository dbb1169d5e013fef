use super::*;
use crate::api::routes::APPROVE;

#[test]
fn a_path_is_found_with_its_segment_and_nothing_near_it_is() {
    assert!(matches!(
        find("POST", "/v1/nodes/a/approve"),
        RouteMatch::Route(ApiRoute::Operator(endpoint), Some("a")) if endpoint.pattern == APPROVE.pattern
    ));
    assert!(matches!(find("GET", "/v1/nodes/a/approve"), RouteMatch::OtherMethod));
    for path in ["/v1/nodes//approve", "/v1/nodes/a/b/approve", "/v1/status/", "/agent/hello/x", "", "/"] {
        assert!(matches!(find("POST", path), RouteMatch::Nothing), "{path}");
    }
}

#[test]
fn every_released_route_is_served() {
    let get =
        "/v1/status /v1/plan /v1/seen /v1/boots /v1/roster /v1/events /v1/nodes/*/explain /v1/commands/*
        /v1/images /v1/backup /v1/registries";
    let post = "/agent/hello /agent/v1/claim /agent/v1/report /agent/v1/sync /v1/nodes/*/approve
        /v1/nodes/*/accept-disk /v1/nodes/*/install /v1/apply /v1/apply-system /v1/nodes/*/act
        /v1/admission /v1/images /v1/cluster/without /v1/cluster/abandon /v1/cluster/recovered
        /v1/cluster/restore /v1/cluster/unlock /v1/cluster/thaw /v1/registries";
    for (method, paths) in [("GET", get), ("POST", post), ("DELETE", "/v1/admission")] {
        for path in paths.split_whitespace() {
            assert!(matches!(find(method, path), RouteMatch::Route(..)), "{method} {path}");
        }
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
