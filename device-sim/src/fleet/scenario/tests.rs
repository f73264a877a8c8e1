//! Tests of the translation of scenario files.

use super::*;

fn plan(text: &str) -> Result<Plan, String> {
    parse(Path::new("s.toml"), text, None, 1.0).map_err(|error| error.to_string())
}

#[test]
fn times_of_day_repeat_and_are_compressed() {
    let text = "start = '02:00'\nduration = '2d'\nspeed = 3600\n\
        [[devices]]\ncount = 10\nonline = { from = '22:00', to = '06:00' }\n\
        [[devices.receive]]\nqueue = 'Q'\nevery = '1h'\nfrom = '09:00'\nto = '12:00'\n\
        [[devices.send]]\nat = ['01:00', '30m']\n";
    let plan = plan(text).unwrap();
    assert_eq!(plan.kinds[0].online.periods, [-4.0..4.0, 20.0..28.0, 44.0..52.0]);
    let times = |way| Vec::from_iter((1..).map_while(|sequence| plan.flows(way)[0].due(1, sequence)));
    assert_eq!(times(Down), [7.0, 8.0, 9.0, 31.0, 32.0, 33.0]);
    assert_eq!(times(Up), [0.5, 23.0, 47.0]);
}

#[test]
fn shipped_update_has_long_messages_and_links_that_break() {
    let plan = plan(include_str!("../../../scenarios/shop-update.toml")).unwrap();
    assert!(plan.may_have_long_messages());
    assert_eq!(plan.kinds.last().unwrap().link.unwrap().cut_after, Some(2 << 20));
}

#[test]
fn last_stage_lasts_until_the_end() {
    let text = "duration = '30s'\n[[stage]]\nduration = '10s'\nload = 2\nramp = true\n\
        [[devices]]\ncount = 7\n[[devices.send]]\nrate = 100\n";
    assert_eq!(plan(text).unwrap().scheduled(Up), 1_000 + 4_000);
}

#[test]
fn mistakes_give_line_column_and_remedy() {
    for (rest, expected) in [
        ("protocl = 'mqtt'", "4:1: unknown key `protocl`, expected one of"),
        ("qos = 1", "4:7: only MQTT"),
        ("online = { on = '1s' }", "4:17: a cycle needs both"),
        ("online = { from = '07:00' }", "4:19: a time of day needs start"),
        ("online = { from = '9s', to = '5s' }", "4:19: no part of the run"),
        ("link = { speed = '2MB' }", "4:18: expected a speed"),
        ("link = { cut_after = '1KiB' }", "4:22: expected a size of at least"),
        ("[[devices.send]]\nrate = 1\npayload = '101MiB'", "6:11: expected a size up to"),
        ("[devices.send]\nrate = 1", "4:1: write this section with double brackets"),
        ("[[devices.send]]\nevery = 5", "5:9: expected a time with a unit"),
        ("[[devices.send]]\nrate = nan", "5:8: expected a number"),
        ("[[devices.send]]\nrate = 1\nat = '1s'", "4:1: give exactly one"),
        ("[[devices.send]]\nrate = 1\nexpiry = '1s'", "6:10: this key works only"),
        ("[[devices.send]]\nrate = 1\npayload = { size = 1, wieght = 2 }", "6:11: give each payload"),
        ("[[devices.receive]]\nrate = 1", "4:1: add a queue"),
        ("[[devices.receive]]\n[devices_only]", "4:1: with [devices_only]"),
        ("[[devices]]\ncount = 1\nprefix = 'DEVSIM1'", "6:10: an earlier"),
        ("[[stage]]\nduration = '2m'\nload = 1", "1:12: the stages last longer"),
        ("[[outage]]\nat = '2m'\nduration = '1s'", "5:6: \"2m\" is after the end"),
        ("[[outage]]\nat = '2s'\nduration = '1s'\ndevices = 'tills'", "7:11: expected the name"),
    ] {
        let error = plan(&format!("duration = '1m'\n[[devices]]\ncount = 1\n{rest}\n")).unwrap_err();
        assert!(error.starts_with(&format!("s.toml:{expected}")), "{rest}: {error}");
    }
}
