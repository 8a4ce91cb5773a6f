//! Tests of converting files to JSON, and of the positions in errors.

use super::*;

fn documents(name: &str, text: &str) -> Vec<Document> {
    parse(name, text.to_owned(), Content::Any).unwrap()
}

fn to_json(name: &str, text: &str) -> String {
    documents(name, text).iter().map(|document| document.json().as_str()).collect::<Vec<_>>().join("\n")
}

#[track_caller]
fn assert_rejects(name: &str, text: &str, position: &str, cause: &str) {
    let error = parse(name, text.to_owned(), Content::Any).unwrap_err();
    let detail = error.detail;
    assert!(detail.starts_with(&format!("{name}:{position}")) && detail.contains(cause), "{text:?}: {detail}");
}

#[test]
fn converts_each_kind_of_yaml_value() {
    for (value, expected) in [
        ("", "null"),
        ("[~, Null, True, FALSE]", "[null,null,true,false]"),
        ("[18446744073709551617, 0.10000000000000000001]", "[18446744073709551617,0.10000000000000000001]"),
        ("[+1, -.5, 5., 1.50, 1E+2, 0, 0xff, 0o17]", "[1,-0.5,5,1.50,1E+2,0,255,15]"),
        ("[02:30, 2026-12-01T09:00:00Z, 5m, 1.2.3]", r#"["02:30","2026-12-01T09:00:00Z","5m","1.2.3"]"#),
        ("[e, 1e, ., 0x, y, _1, 1é]", r#"["e","1e",".","0x","y","_1","1é"]"#),
        (r#"['no', "027", !!str 1, "a\"\n"]"#, r#"["no","027","1","a\"\n"]"#),
        ("{1: a, on: b}", r#"{"1":"a","on":"b"}"#),
        ("|\n  one\n  two\n", r#""one\ntwo\n""#),
    ] {
        assert_eq!(to_json("a.yaml", &format!("a: {value}")), format!(r#"{{"a":{expected}}}"#));
    }
}

#[test]
fn converts_each_kind_of_toml_value() {
    for (value, expected) in [
        ("2026-12-01T09:00:00Z", r#""2026-12-01T09:00:00Z""#),
        ("18446744073709551616", "18446744073709551616"),
        ("0xff", "255"),
        ("[+1_000.50, 1e2, -0.0]", "[1000.50,1e2,-0.0]"),
        (r#"{ "a b" = "c\"" , d = true }"#, r#"{"a b":"c\"","d":true}"#),
    ] {
        assert_eq!(to_json("a.toml", &format!("a = {value}")), format!(r#"{{"a":{expected}}}"#));
    }
    assert_rejects("a.toml", "a = 1\nb = [inf]", "2:6", "JSON cannot represent");
    assert_rejects("a.toml", "a = 1\nb = ", "2:", "invalid TOML");
}

#[test]
fn fields_keep_their_order() {
    let expected = r#"{"s":{"z":{"n":1},"a":{"n":2},"m":{"n":3}}}"#;
    for (name, text) in [
        ("a.toml", "[s.z]\nn = 1\n[s.a]\nn = 2\n[s.m]\nn = 3\n"),
        ("A.TOML", "s.z.n = 1\ns.a.n = 2\ns.m.n = 3\n"),
        ("A.YML", "{s: {z: {n: 1}, a: {n: 2}, m: {n: 3}}}"),
        ("-", "%YAML 1.2\r\n---\r\n# Steps\r\ns:\r\n  z: {n: 1} # First\r\n  a: {n: 2}\r\n  m: {n: 3}\r\n...\r\n"),
        ("-", expected),
    ] {
        assert_eq!(to_json(name, text), expected, "{text}");
    }
}

#[test]
fn empty_documents_are_left_out() {
    assert_eq!(to_json("a.yaml", "---\na: 1\n---\n# Nothing\n---\nb: 2\n---\n"), "{\"a\":1}\n{\"b\":2}");
    for (name, text) in [("a.yaml", "# Nothing\n"), ("a.json", " \n"), ("-", "")] {
        assert_rejects(name, text, "", "the file is empty");
    }
}

#[test]
fn own_keys_and_earlier_merges_win() {
    let text = "a: &a {x: 1, y: 1}\nb: &b {y: 2, z: 2}\nc: {w: 3, <<: [*a, *b], x: 3}\nd: *b\n";
    let json = to_json("a.yaml", text);
    assert!(json.ends_with(r#""c":{"w":3,"y":1,"z":2,"x":3},"d":{"y":2,"z":2}}"#), "{json}");
}

#[test]
fn errors_name_the_position_and_the_cause() {
    for (text, position, cause) in [
        ("a: 1\r\nb: 2\r\na: 3\r\n", "3:1", r#"duplicate key "a""#),
        ("a:\n\tb: 1\n", "2:", "indent with spaces"),
        ("a:\n\u{a0}\u{a0}b: 1\n", "2:1", "no-break"),
        ("a:\u{a0}1\nb: 2\n", "1:3", "no-break"),
        ("```yaml\na: 1\n```\n", "1:1", "code fence"),
        ("é: no", "1:4", r#"write false, or "no""#),
        ("a: 027", "1:4", "without leading zeros, or in quotes"),
        ("a: 1_000", "1:4", "without underscores"),
        ("a: -.inf", "1:4", "JSON cannot represent"),
        ("a: 1\nb: 1e400", "2:1", "a number is larger"),
        ("if: ! payload.ok", "1:", "starts with ! in quotes"),
        ("if: !payload.ok", "1:", "starts with ! in quotes"),
        ("if: a ? b : c", "1:11", "in quotes"),
        ("key: {{ payload.id }}", "1:7", "starts with {{ in quotes"),
        ("cron: @daily", "1:7", "in quotes"),
        ("cron: */5 * * * *", "1:7", "in quotes"),
        ("a: &a [*a]", "1:8", "a value that contains it"),
        ("a: {<<: 1}", "1:5", "<< takes a mapping"),
        ("a: 1\0b: 2", "1:5", "NUL"),
    ] {
        assert_rejects("a.yaml", text, position, cause);
    }
    assert_rejects("a.json", "{\n  \"é\": 1,}", "2:10", "invalid JSON: trailing comma");
    assert_rejects("a.json", "{\"a\": 1,\n \"a\": 2}", "2:7", "duplicate field");
    assert_rejects("-", "[target.http]\n", "1:", "only files named *.toml");
}

#[test]
fn aliases_and_nesting_are_bounded() {
    let levels = |count: usize, width: usize| {
        let level = |level| format!("l{}: &l{0} [{}]\n", level + 1, vec![format!("*l{level}"); width].join(", "));
        (0..count).map(level).fold("l0: &l0 x\n".to_owned(), |text, line| text + &line)
    };
    assert_rejects("a.yaml", &levels(30, 9), "", "the aliases expand to more than 16 MiB");
    assert_rejects("a.yaml", &levels(1000, 1), "129:", "nested deeper");
    for text in ["[".repeat(100_000), "- ".repeat(100_000)] {
        assert_rejects("a.yaml", &text, "1:", "invalid YAML");
    }
}

#[test]
fn paths_lead_to_the_nearest_position() {
    let text = "x: 1\n---\nsteps:\n  a:\n    needs: [b, c]\n  a.b: &step\n    with: {x.y: 1}\n  c: *step\n";
    let document = &documents("f.yaml", text)[1];
    for (path, position) in [
        ("steps.a.needs[1]", "5:16"),
        ("steps.a.needs[2]", "5:5"),
        ("steps.a.target.http", "4:3"),
        ("steps.a.b.with.x.y", "7:12"),
        (r#"steps["a.b"].with"#, "7:5"),
        ("steps.c", "8:3"),
        ("steps.c.with", "7:5"),
        ("steps.ab", "3:1"),
        ("", "3:1"),
    ] {
        assert_eq!(document.position(path), format!("f.yaml:{position}"), "{path}");
    }
    assert_eq!(documents("f.json", "\n{\"a\": [\n  1, 2]}")[0].position("a[1]"), "f.json:3:6");
    assert_eq!(documents("f.toml", "[a]\nc = 1\n b = 2\n")[0].position("a.b"), "f.toml:3:2");
}

#[test]
fn a_byte_order_mark_names_the_encoding() {
    let dir = tempfile::tempdir().unwrap();
    let read_bytes = |bytes: &[u8]| {
        let file = dir.path().join("a.yaml");
        std::fs::write(&file, bytes).unwrap();
        read(file.to_str().unwrap())
    };
    assert_eq!(read_bytes("\u{feff}a: 1".as_bytes()).unwrap()[0].json().as_str(), r#"{"a":1}"#);
    for bytes in [b"\xff\xfea\0", b"\xfe\xff\0a"] {
        assert_eq!(read_bytes(bytes).unwrap()[0].json().as_str(), r#""a""#);
    }
    assert!(read_bytes(b"a\0:\0").unwrap_err().detail.contains("NUL"));
}

#[test]
fn json_values_may_follow_each_other() {
    assert_eq!(to_json("a.json", "{\"a\":1}\n{\"b\":2}\n"), "{\"a\":1}\n{\"b\":2}");
    assert_eq!(documents("a.json", "{}\n{\"b\": 2}")[1].position("b"), "a.json:2:7");
    assert_rejects("a.json", "{}\n{}\n{\"b\" 2}", "3:", "invalid JSON");
}

#[test]
fn every_ambiguous_value_is_an_error_of_its_own() {
    let (documents, failures) = parse_all("a.yaml", "a: no\n---\nb: 027\n".into(), Content::Any);
    let positions: Vec<_> = failures.iter().map(|failure| &failure.detail[..10]).collect();
    assert_eq!(positions, ["a.yaml:1:4", "a.yaml:3:4"]);
    assert_eq!(documents.len(), 2);
    assert_rejects("a.json", "{\n// Note\n}", "2:1", "JSON has no comments");
}

#[test]
fn written_yaml_reads_back_unchanged() {
    for json in [
        r#"{"z":[1.50,1E+2,-0,18446744073709551617,null,true],"a":{},"m":[],"n":[[1,[]],{"a":{"b":1},"c":[2]}]}"#,
        r#"{"s":["","no","Y","null","~","027","1e3",".5","02:30","a: b","a #b","a:","- a"," a","a ","*","@a","/a b"]}"#,
        r#"{"<<":"\"\\\n\t\u0000","1":"é","on":"{{ a }}","":"---"}"#,
        "{\"a\":\"\u{7f}\u{85}\u{a0}\u{2028}\u{feff}\"}",
        &format!(r#"{{"{}":{{"a":1}}}}"#, "k".repeat(2000)),
    ] {
        let yaml = to_yaml(&json.parse().unwrap());
        assert_eq!(to_json("a.yaml", &yaml), json, "{yaml}");
    }
    let json = r#"{"a":[{"every":"5m","b":"no"}],"url":"http://a/b?c=1"}"#.parse().unwrap();
    assert_eq!(to_yaml(&json), "a:\n  - every: 5m\n    b: \"no\"\nurl: http://a/b?c=1\n");
}
