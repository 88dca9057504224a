//! A prefix that has keys becomes strong, on real nodes.

use crate::support::manual_cluster::{Cluster, free_port_pair, make_strong};
use crate::support::requests::{expect, expect_problem, keys, set_namespace};
use dunlin_client::{Method, Request, Response};
use hyper::header::IF_MATCH;
use serde_json::{Value, json};

fn header(response: &Response, name: &str) -> String {
    response.headers[name].to_str().unwrap().to_owned()
}

#[test]
fn keys_keep_their_values_entity_tags_and_siblings() {
    let names = ["a", "b", "c"];
    let cluster = Cluster::init(&names.map(|name| (name, free_port_pair())));
    let [a, b, c] = names.map(|name| cluster.serve(name, &[]));
    [&a, &b, &c].iter().for_each(|node| node.wait_ready().wait_for_members(&names));
    expect(201, a.send(Request::put(b"shop/deleted", "old")));
    let context = header(&expect(201, a.send(Request::put(b"shop/cart", "empty"))), "dunlin-context");
    c.stop();
    expect(204, a.send(Request::delete(b"shop/deleted")));
    let etag = header(&expect(201, a.send(Request::put(b"shop/stock", "10"))), "etag");
    for item in ["milk", "eggs"] {
        expect(204, b.send(Request::put(b"shop/cart", item).context(&context)));
    }
    let c = cluster.serve("c", &[]);
    [&a, &b, &c].iter().for_each(|node| node.wait_ready().wait_for_members(&names));

    expect(409, a.send(set_namespace("shop/", &json!({"consistency": "strong", "partition_segments": 1}))));
    expect(200, make_strong(&a, "shop/"));

    let stock = expect(200, c.send(Request::get(b"shop/stock")));
    assert_eq!([header(&stock, "dunlin-consistency"), header(&stock, "dunlin-revision")], ["strong", "1"]);
    expect(404, c.send(Request::get(b"shop/deleted")));
    let page = expect(200, c.send(Request::raw(Method::GET, "/kv").query("prefix", "shop/")));
    assert_eq!(keys(&page.json().unwrap()), ["shop/cart", "shop/stock"]);
    expect(204, c.send(Request::put(b"shop/stock", "9").header(IF_MATCH, &etag)));
    expect(412, c.send(Request::put(b"shop/stock", "8").header(IF_MATCH, &etag)));

    let order =
        json!({"then": [{"op": "increment", "key": "shop/stock", "by": -1}, {"op": "delete", "key": "shop/cart"}]});
    let order = || Request::raw(Method::POST, "/txn").json(&order);
    expect_problem(409, "siblings", b.send(order()));
    let conflict = expect_problem(409, "siblings", c.send(Request::get(b"shop/cart")));
    assert_eq!(conflict["siblings"].as_array().map(Vec::len), Some(2));
    expect(204, b.send(Request::put(b"shop/cart", "both").context(conflict["context"].as_str().unwrap())));
    let results: Value = expect(200, b.send(order())).json().unwrap();
    assert_eq!(results["results"][0]["value"], "8");
    expect(404, a.send(Request::get(b"shop/cart")));
}
