"""Finding and counting keys."""

from __future__ import annotations

from playwright.sync_api import expect

from harness import Cluster, Console


def find(console: Console, field: str, operator: str, operand: str) -> None:
    console.page.get_by_label("JSON field").first.fill(field)
    console.page.get_by_label("Operator").first.select_option(label=operator)
    console.page.get_by_label("Operand").first.fill(operand)
    console.button("Find").click()


def test_conditions_are_read_as_people_type_them(admin: Console, cluster: Cluster) -> None:
    cases = {
        "nested": ({"addr": {"zip": 10115}}, "addr.zip", "=", "10115"),
        "dotted": ({"addr.zip": 10115}, "/addr.zip", "=", "10115"),
        "position": ({"tags": ["red"]}, " $.tags[0] ", "=", "red"),
        "text": ({"offer": "now 50% off"}, "offer", "contains text", "50"),
        "element": ({"sizes": [48, 50]}, "sizes", "has element", "50"),
        "quoted": ({"code": "0150"}, "code", "starts with", '"01"'),
    }
    for name, (value, *_) in cases.items():
        cluster.put(f"typed/{name}", value)
    admin.open("keys", prefix="typed/")
    admin.button("Find by value").click()
    admin.button("Condition").click()
    keys = admin.region("Key list")
    for name, (_, *condition) in cases.items():
        find(admin, *condition)
        expect(keys.get_by_role("listitem").locator(".mono")).to_have_text([name])

    find(admin, "code", "=", "150")
    expect(keys).to_contain_text('150 was compared as a number. For a string, write "150".')
    find(admin, "code", "matches regex", "(")
    expect(keys.get_by_role("alert")).to_contain_text("Condition 1: invalid regular expression")


def test_total_is_marked_as_outdated_and_counted_again(admin: Console, cluster: Cluster) -> None:
    cluster.put("counted/folder/a", "")
    admin.open("keys", prefix="counted/")
    expect(admin.button("Live")).to_be_visible()
    admin.button("Count all").click()
    keys = admin.region("Key list")
    expect(keys).to_contain_text("This prefix has 1 key.")
    cluster.put("counted/folder/b", "")
    expect(keys).to_contain_text("The count of 1 key may be out of date.")
    admin.button("Count again").click()
    expect(keys).to_contain_text("This prefix has 2 keys.")


def test_whole_value_is_compared_as_a_number_unless_the_operand_is_quoted(admin: Console, cluster: Cluster) -> None:
    assert cluster.request("PUT", "/admin/namespaces/scores/", {"type": "counter"}).status < 300
    ops = [{"op": "increment", "key": f"scores/{score}", "by": score} for score in (3, 7, 20, 100)]
    cluster.request("POST", "/batch", {"ops": ops})
    admin.open("keys", prefix="scores/")
    admin.button("Find by value").click()
    names = admin.region("Key list").get_by_role("listitem").locator(".mono")
    for operator, operand, found in (
        (">", "5", ["100", "20", "7"]),
        ("≤", " 7.5", ["3", "7"]),
        (">", '"5"', ["7"]),
        ("=", "20", ["20"]),
    ):
        find(admin, "", operator, operand)
        expect(names).to_have_text(found)
    for ambiguous in ("05", ".5", "+5", "1,000"):
        find(admin, "", ">", ambiguous)
        expect(admin.page.get_by_label("Operand").and_(admin.page.locator(":invalid"))).to_be_visible()
        expect(names).to_have_text(["20"])


def test_element_and_part_of_a_string_are_told_apart(admin: Console, cluster: Cluster) -> None:
    cluster.put("tagged/array", {"tags": ["red"]})
    cluster.put("tagged/string", {"tags": "bored"})
    cluster.put("tagged/whole-array", '["red"]')
    cluster.put("tagged/whole-string", '"bored"')
    admin.open("keys", prefix="tagged/")
    admin.button("Find by value").click()
    for field, operator, found in (
        ("tags", "has element", "array"),
        ("tags", "contains text", "string"),
        ("", "has element", "whole-array"),
        ("#", "contains text", "whole-string"),
    ):
        find(admin, field, operator, "red")
        expect(admin.region("Key list").get_by_role("listitem").locator(".mono")).to_have_text([found])
