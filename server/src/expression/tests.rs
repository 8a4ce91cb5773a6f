use campanile_model::limits;
use serde_json::json;

use super::*;

fn evaluate(template: &serde_json::Value, payload: &str) -> Result<String, String> {
    let template = Template::parse(&template.to_string().parse().unwrap()).map_err(|error| error.message)?;
    let steps = [("a.b".to_owned(), r#"{"state":"skipped","output":null,"error":null}"#.parse().unwrap())];
    let mut scope = Scope::new(&Engine::default(), steps.into());
    scope.set(Variable::Payload, payload.parse().unwrap());
    scope.evaluate(&template).map(|json| json.as_str().to_owned())
}

fn error(expression: &str, payload: &str) -> String {
    evaluate(&json!(expression), payload).expect_err(expression)
}

#[test]
fn plain_path_passes_its_json_on_unchanged() {
    let payload = r#"{"ids":[{"z":123456789012345678901234567890,"a":1.10}]}"#;
    let result = evaluate(&json!({"id": "payload.ids[0]", "n": 5, "list": ["payload['ids'][0].a", null]}), payload);
    assert_eq!(result.unwrap(), r#"{"id":{"z":123456789012345678901234567890,"a":1.10},"n":5,"list":[1.10,null]}"#);
}

#[test]
fn operators_macros_and_functions_work() {
    let payload = r#"{"total":1000.5,"n":3,"m":{"z":1,"a":2,"k":3},"xs":[1,2,3],"s":"hello"}"#;
    let cases = [
        ("payload.total > 1000 && payload.n == 3", "true"),
        ("payload.n * 2 + 1", "7"),
        ("payload.xs.filter(x, x > 1).map(item, item * 10)", "[20,30]"),
        ("payload.m.map(key, key)", r#"["a","k","z"]"#),
        ("{'z': payload.m[payload.m.map(k, k)[0]], 'a': []}", r#"{"a":[],"z":2}"#),
        ("has(payload.missing) ? payload.missing : 'none'", r#""none""#),
        ("payload.xs.all(x, x > 0) && payload.xs.exists_one(x, x == 2) && 2 in payload.xs", "true"),
        ("payload.s.startsWith('he') && size(payload.s) == 5 && type(payload.s) == string", "true"),
        ("has(steps['a.b'].output.id)", "false"),
        ("'n=' + string(payload.n)", r#""n=3""#),
        ("steps['a.b'].state == 'skipped' && steps['a.b'].output == null", "true"),
    ];
    for (expression, expected) in cases {
        assert_eq!(evaluate(&json!(expression), payload).as_deref(), Ok(expected), "{expression}");
    }
}

#[test]
fn extensions_work() {
    let payload = r#"{"at":"2026-03-28T23:30:00Z","n":10,"xs":[3,1,2],"m":{"b":2,"a":1},"s":"job-42 done"}"#;
    let cases = [
        ("payload.n * 1.2", "12.0"),
        ("payload.n / 4", "2"),
        ("date(payload.at, 'Europe/Berlin')", r#""2026-03-29""#),
        ("timestamp(payload.at).getHours('Europe/Berlin')", "0"),
        ("timestamp('2026-01-01T05:00:00+02:00').getHours()", "3"),
        ("timestamp(payload.at) + duration('1h30m')", r#""2026-03-29T01:00:00Z""#),
        ("localTime('2026-03-30', 'Europe/Berlin') - localTime('2026-03-29', 'Europe/Berlin')", r#""82800s""#),
        ("formatTime(payload.at, '%Y/%m/%d %H', 'Asia/Tokyo')", r#""2026/03/29 08""#),
        ("duration('123.321s').getMilliseconds()", "321"),
        ("[base64.encode(bytes('hi')), string(base64.decode('aGk'))]", r#"["aGk=","hi"]"#),
        ("addDays('2026-03-01', -1)", r#""2026-02-28""#),
        (r"payload.s.matches(r'^job-\d+ ') && !'٣'.matches(r'\d')", "true"),
        ("regex.extract(payload.s, '-([0-9]+)').orValue('none')", r#""42""#),
        ("payload.s.split(' ').reverse().join('/').replace('-', '_').upperAscii()", r#""DONE/JOB_42""#),
        (
            "[payload.xs.sort(), payload.xs.sortBy(x, -x), payload.xs.sum(), math.greatest(payload.xs)]",
            "[[1,2,3],[3,2,1],6,3]",
        ),
        ("payload.?missing.a.orValue(payload.?n.optMap(n, n + 1).value())", "11"),
        ("payload.m.transformList(k, v, k + string(v))", r#"["a1","b2"]"#),
        ("payload.m.transformMap(k, v, v > 1, v * 2)", r#"{"b":4}"#),
        ("[1, 2].map(x, lists.range(x).map(y, x * y))", "[[0],[0,2]]"),
    ];
    for (expression, expected) in cases {
        assert_eq!(evaluate(&json!(expression), payload).as_deref(), Ok(expected), "{expression}");
    }
}

#[test]
fn a_constant_that_looks_like_text_is_found() {
    let unquoted = |text: &str| !Template::expression(text).unwrap().unquoted_texts().is_empty();
    assert_eq!(["2026-03-01", "3.10", "01234", "1/2", "1234e56"].map(unquoted), [true; 5]);
    assert_eq!(["5", "3.5", "60 * 60", "10 - 1", "'3.10'"].map(unquoted), [false; 5]);
}

#[test]
fn errors_name_the_expression_and_the_cause() {
    let cases = [
        ("steps['a.b'].output.id", "cannot read the field \"id\" of null"),
        ("steps['a.b'].output.id + 1", "cannot read a field of a value of type null"),
        ("payload.x", "there is no field \"x\""),
        ("payload.x + 1", "there is no field \"x\""),
        ("1 / 0", "by zero"),
        ("1.0 / 0.0", "which JSON lacks"),
        ("hello", "text needs quotes of its own"),
        ("hello world", "text needs quotes of its own"),
        ("steps.my-step.output", "steps['a-b']"),
        ("steps.a.b.output", "steps['a.b']"),
        ("size(steps)", "must be followed by a step's name"),
        ("run.attempt", "run has no field \"attempt\""),
        ("payload.s.upper()", "there is no function upper"),
        ("'a' * 1.5", "* cannot be applied to string and double"),
        ("'a'.matches('(')", "is not valid: unclosed group"),
        ("'a'.matches('(a{1000}){1000}')", "is too costly"),
        ("date(payload.at, 'Mars/Olympus')", "Mars/Olympus"),
        ("duration('1h30')", "is not a duration"),
        ("addDays('2026-02-30', 1)", "is not a date"),
    ];
    for (expression, cause) in cases {
        let error = error(expression, "{}");
        assert!(error.contains(expression) && error.contains(cause), "{error}");
    }
}

#[test]
fn length_and_depth_are_bounded() {
    assert!(error(&"1 + ".repeat(2000), "{}").contains("too long"));
    let nested = |open: &str, close: &str| format!("{}1{}", open.repeat(500), close.repeat(500));
    for expression in
        [nested("(", ")"), nested("[", "]"), nested("size(", ")"), nested("1+", ""), nested("true?1:", "")]
    {
        assert!(error(&expression, "{}").contains("nested too deeply"), "{expression}");
    }
    assert!(error(&format!("payload{}", ".a".repeat(2000)), "{}").contains("nested too deeply"));
}

#[test]
fn cost_and_result_are_bounded() {
    let payload = json!({"xs": (0..20_000).collect::<Vec<_>>(), "s": "x".repeat(100_000)}).to_string();
    let doubling = format!("[payload.s]{}", ".map(s, s + s + s + s)".repeat(20));
    let quoting = format!("{}'\\\\'{}", "strings.quote(".repeat(30), ")".repeat(30));
    for expression in [
        "payload.xs.map(x, payload.s)",
        "payload.xs.exists(x, -x - 1 in payload.xs || false)",
        "payload.xs.all(x, payload.xs.all(y, true))",
        "payload.s.replace('', payload.s)",
        "payload.xs.map(x, '').join(payload.s)",
        "payload.s.matches('(x?){900}y')",
        "payload.xs.distinct()",
        "cel.bind(o, optional.of(payload.s), payload.xs.map(x, o))",
        &quoting,
        &doubling,
    ] {
        assert!(error(expression, &payload).contains("too costly"), "{expression}");
    }
    assert_eq!(evaluate(&json!("size(payload.xs.filter(x, payload.xs[x] % 2 == 0))"), &payload).unwrap(), "10000");
    let too_large = evaluate(&json!(vec!["payload.s"; 6]), &payload).unwrap_err();
    assert!(too_large.contains(&limits::PAYLOAD_BYTES.to_string()), "{too_large}");
}
