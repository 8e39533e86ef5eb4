//! Tests which groups get shortcuts.

use super::fixture::RunningCluster;

#[test]
fn group_gets_shortcuts_if_it_is_large() {
    for size in [6, 5] {
        let mut cluster = RunningCluster::new(&[8]);
        let job = cluster.submit(size as u32, 0);
        assert_eq!(std::mem::take(&mut cluster.shortcuts), vec![true; size]);
        cluster.kill(&job, 2);
        cluster.advance_s(10);
        let (survivors, all) = (vec![size > 5; size - 1], vec![true; size]);
        assert_eq!(cluster.shortcuts, [survivors, all].concat());
    }
}
