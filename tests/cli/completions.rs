//! `leat completions`.

use std::process::Command;

use crate::{leat, stderr, stdout, variables};

#[test]
fn bash_completes_commands_and_flags() {
    let script = stdout(&leat(&["completions", "bash"], &[]));
    let complete = "COMP_WORDS=(leat res); COMP_CWORD=1; _leat leat res leat; echo $COMPREPLY
        COMP_WORDS=(leat inspect --veri); COMP_CWORD=2; _leat leat --veri inspect; echo $COMPREPLY";
    let output = Command::new("bash")
        .args(["-c", &format!("{script}\n{complete}")])
        .output()
        .unwrap();
    assert_eq!(stdout(&output), "restore\n--verify\n");
}

#[test]
fn completions_ignore_settings_and_name_the_known_shells() {
    let wrong = variables([("LEAT_STORE", "no store"), ("LEAT_STOR", "x")]);
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        let output = leat(&["completions", shell], &wrong);
        assert!(output.status.success() && stdout(&output).contains("express-store"));
        assert_eq!(stderr(&output), "");
    }
    let output = leat(&["completions", "csh"], &[]);
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("bash, elvish, fish"));
}
