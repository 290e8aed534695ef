//! Checks that the schema of the Helm chart accepts the released values. `tests/chart` renders the released file.

use serde_json::Value;

use crate::lists::assert_all_remain;

fn schema() -> Value {
    serde_json::from_str(include_str!("../../charts/revgate/values.schema.json")).unwrap()
}

fn property<'a>(schema: &'a Value, path: &str) -> &'a Value {
    path.split('.').fold(schema, |schema, name| &schema["properties"][name])
}

#[test]
fn values_remain() {
    let schema = schema();
    assert_all_remain("chart-value", "config.invented", |path| !property(&schema, path).is_null());
    assert_all_remain("chart-choice", "replicaCount -1", |entry| {
        let (path, choice) = entry.split_once(' ').unwrap();
        let choices = property(&schema, path)["enum"].as_array();
        choices.is_some_and(|choices| choices.contains(&serde_json::from_str(choice).unwrap()))
    });
}
