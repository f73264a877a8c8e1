//! The settings with which a shop gets a version that it would not get otherwise.

use super::stopping::with_and_without_member;
use super::versions::{CURRENT, put_version, received};
use super::*;

#[test]
fn shop_that_leaves_a_group_follows_its_other_groups_only_if_that_group_says_so() {
    with_and_without_member("[[group]]\nname = 'promotion'\non_leave = 'follow'\n", |hub, owner| {
        add_shops(hub, 3);
        succeeds(hub, "groups add promotion SHOP1 SHOP2 && gw groups add north SHOP3", "");
        let national = put_version(hub, "/all", "national", CURRENT, 3);
        assert_eq!(received(owner, "SHOP1"), ["national"]);
        let promotion = put_version(hub, "/promotion", "promotion", CURRENT, 2);
        put_version(hub, "/north", "north", CURRENT, 1);
        assert_eq!(["SHOP1", "SHOP3"].map(|shop| received(owner, shop)), [["promotion"], ["north"]]);

        succeeds(hub, "groups remove promotion SHOP1 SHOP2 --yes && gw groups remove north SHOP3", "");
        let all = ["SHOP1", "SHOP2", "SHOP3"].map(|shop| received(owner, shop).join(" "));
        assert_eq!(all, ["national", "national", ""]);
        assert_eq!(report(hub, &national)["copies"], 3);

        succeeds(hub, "groups add promotion SHOP1 SHOP2", "");
        wait_for_report(hub, &promotion, "/counts/waiting", 2);
        succeeds(hub, "groups remove promotion SHOP2", "");
        assert_eq!(received(owner, "SHOP2"), [""; 0]);
        assert_eq!(received(owner, "SHOP1"), ["promotion"]);
    });
}

#[test]
fn shop_follows_when_a_changed_pattern_removes_it() {
    let config = |pattern| {
        format!("{LISTED}[[group]]\nname = 'promotion'\npattern = '{pattern}'\non_leave = 'follow'\n")
    };
    let mut gateway = start(&[&config("SHOP*")]);
    add_shops(&gateway, 2);
    let national = put_version(&gateway, "/all", "national", CURRENT, 2);
    put_version(&gateway, "/promotion", "promotion", CURRENT, 2);
    assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(&gateway, shop)), [["promotion"], ["promotion"]]);
    gateway.kill();
    std::fs::write(gateway.config_file(), config("SHOP2")).unwrap();
    gateway.restart();

    wait_until_waiting(&gateway, &national, &["SHOP1"]);
    assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(&gateway, shop).concat()), ["national", ""]);
}

#[test]
fn reset_and_new_store_bring_the_current_version_only_with_the_setting() {
    for (config, expected) in [("", ""), ("resend_on_reset = true\n", "list ")] {
        let gateway = start(&[LISTED, config]);
        add_shops(&gateway, 2);
        let id = put_version(&gateway, "/all", "list", CURRENT, 2);
        assert_eq!([received(&gateway, "SHOP1"), pull(&gateway, "SHOP2", 1)], [["list"], ["list"]]);
        wait_for_report(&gateway, &id, "/counts/delivered", 2);

        succeeds(&gateway, "devices reset SHOP1", "");
        std::fs::remove_dir_all(gateway.folder().join("state-SHOP2")).unwrap();
        let news = put(&gateway, "NEWS%/all", "news", "");
        wait_for_report(&gateway, &news, "/copies", 2);
        let expected = format!("{expected}news");
        assert_eq!(received(&gateway, "SHOP1").join(" "), expected);
        assert_eq!(pull(&gateway, "SHOP2", expected.split(' ').count()).join(" "), expected);
        assert_eq!(report(&gateway, &id)["copies"], 2);
    }
}
