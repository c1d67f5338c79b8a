//! Runs a program and its children under a seccomp profile in Docker's format:
//! `confined PROFILE PROGRAM [ARGUMENTS]`.

use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::OsStr;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule, TargetArch,
};
use serde::Deserialize;
use syscalls::Sysno;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const EPERM: u32 = 1;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Profile {
    default_action: Action,
    default_errno_ret: Option<u32>,
    syscalls: Vec<Group>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Group {
    #[serde(rename = "comment")]
    _comment: Option<String>,
    names: Vec<String>,
    action: Action,
    errno_ret: Option<u32>,
    #[serde(default)]
    args: Vec<Argument>,
}

#[derive(Clone, Copy, Deserialize, PartialEq)]
enum Action {
    #[serde(rename = "SCMP_ACT_ALLOW")]
    Allow,
    #[serde(rename = "SCMP_ACT_ERRNO")]
    Errno,
    #[serde(rename = "SCMP_ACT_KILL_PROCESS")]
    Kill,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Argument {
    index: u8,
    op: String,
    value: u64,
    #[serde(default)]
    value_two: u64,
}

impl Action {
    fn with(self, errno: Option<u32>) -> SeccompAction {
        match self {
            Self::Allow => SeccompAction::Allow,
            Self::Errno => SeccompAction::Errno(errno.unwrap_or(EPERM)),
            Self::Kill => SeccompAction::KillProcess,
        }
    }
}

impl Argument {
    fn condition(&self) -> Result<SeccompCondition> {
        let (operator, value) = match self.op.as_str() {
            "SCMP_CMP_EQ" => (SeccompCmpOp::Eq, self.value),
            "SCMP_CMP_MASKED_EQ" => (SeccompCmpOp::MaskedEq(self.value), self.value_two),
            other => return Err(format!("{other} is not supported").into()),
        };
        let length = SeccompCmpArgLen::Qword;
        Ok(SeccompCondition::new(self.index, length, operator, value)?)
    }
}

/// Installs a filter that takes one action for the calls in `groups`, and one for all others.
fn install(groups: &[Group], listed: SeccompAction, others: SeccompAction) -> Result<()> {
    let mut rules: BTreeMap<i64, Vec<SeccompRule>> = BTreeMap::new();
    for group in groups {
        let conditions = group.args.iter().map(Argument::condition);
        let conditions: Vec<_> = conditions.collect::<Result<_>>()?;
        // Some calls exist only on other architectures.
        for number in group.names.iter().flat_map(|name| name.parse::<Sysno>()) {
            let alternatives = rules.entry(number.id().into()).or_default();
            if !conditions.is_empty() {
                alternatives.push(SeccompRule::new(conditions.clone())?);
            }
        }
    }
    let architecture = TargetArch::try_from(std::env::consts::ARCH)?;
    let filter = SeccompFilter::new(rules, others, listed, architecture)?;
    Ok(seccompiler::apply_filter(&BpfProgram::try_from(filter)?)?)
}

/// The kernel applies the strictest of all filters. So each denying group gets its own, and the
/// last filter applies the default action to the calls that no group names.
fn confine(profile: &OsStr) -> Result<()> {
    let profile: Profile = serde_json::from_slice(&std::fs::read(profile)?)?;
    for group in &profile.syscalls {
        if group.action != Action::Allow {
            let action = group.action.with(group.errno_ret);
            install(std::slice::from_ref(group), action, SeccompAction::Allow)?;
        }
    }
    if profile.default_action != Action::Allow {
        let action = profile.default_action.with(profile.default_errno_ret);
        install(&profile.syscalls, SeccompAction::Allow, action)?;
    }
    Ok(())
}

fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1);
    let (Some(profile), Some(program)) = (arguments.next(), arguments.next()) else {
        eprintln!("name a profile and a program");
        return ExitCode::from(2);
    };
    if let Err(error) = confine(&profile) {
        eprintln!("{}: {error}", profile.display());
        return ExitCode::FAILURE;
    }
    let error = Command::new(&program).args(arguments).exec();
    eprintln!("{} cannot be run: {error}", program.display());
    ExitCode::FAILURE
}
