//! What a start would make of the data directories.

use std::path::{Path, PathBuf};

use ringfence_core::settings::Config;
use ringfence_engine::io::probe::{Finding, Verdict};

use ringfence_server::datadir::drives::{DrivesError, Survey};
use ringfence_server::datadir::mount_guard::MountGuard;
use ringfence_server::datadir::mount_memory::{MountMemory, UNGUARDED};
use ringfence_server::datadir::{layout, volatile};

pub(super) fn examine_single(config: &Config, dir: &Path) -> Option<Finding> {
    let error = MountGuard::check(config.node_id, dir, config.metadata_dir.as_deref(), &[]).err()?;
    Some(Finding::fail("drives", error, ""))
}

/// What a start refuses unless the data is disposable. Only this user's state directory is known here.
pub(super) fn examine_durability(config: &Config, dirs: &[PathBuf]) -> Vec<Finding> {
    if config.is_disposable {
        return Vec::new();
    }
    let linked = dirs
        .iter()
        .flat_map(|dir| layout::inspect(dir).unwrap_or_default());
    let in_memory = volatile::check_settings(config)
        .and_then(|()| linked.into_iter().try_for_each(|it| volatile::check(&it)));
    let memory = MountMemory::new(config, &[]);
    let unmounted = match dirs {
        [dir] => memory.check([dir.as_path()]),
        _ => Survey::of(dirs, config.metadata_dir.as_deref(), &[])
            .map_or(Ok(()), |survey| memory.check(survey.unvouched())),
    };
    let errors = [
        in_memory.err().map(|it| it.to_string()),
        unmounted.err().map(|it| it.to_string()),
    ];
    errors
        .into_iter()
        .flatten()
        .map(|error| Finding::fail("drives", error, ""))
        .collect::<Vec<_>>()
}

/// For a broker with this command's user and environment.
pub(super) fn examine_state_directory(config: &Config, dirs: &[PathBuf]) -> Option<Finding> {
    let (memory, [found, fix]) = (MountMemory::new(config, &[]), UNGUARDED);
    (!config.is_disposable && dirs.iter().any(|dir| memory.is_unguarded(dir))).then(|| {
        Finding::warn(
            "drives",
            found,
            format!("{fix}; the systemd unit has a state directory of its own"),
        )
    })
}

pub(super) fn examine(dirs: &[PathBuf], metadata: Option<&Path>, is_member: bool) -> Vec<Finding> {
    let mut findings = assignments(dirs, metadata, is_member)
        .unwrap_or_else(|error| vec![Finding::fail("drives", error, "")]);
    let mut warn = |found: &str, fix: &str| {
        findings.push(Finding::warn("drives", found, fix));
    };
    if layout::other_file_systems(&dirs[0], dirs.to_vec()).len() + 1 < dirs.len() {
        warn(
            "some directories share a file system, so they fill and fail together",
            "mount a drive at each",
        );
    }
    if metadata.is_none() {
        warn(
            "the metadata is on a data drive, whose failure stops the whole broker",
            "set metadata.log.dir to a mirrored system disk",
        );
    }
    findings
}

fn assignments(
    dirs: &[PathBuf],
    metadata: Option<&Path>,
    is_member: bool,
) -> Result<Vec<Finding>, DrivesError> {
    let survey = Survey::of(dirs, metadata, &[])?;
    let mut set = survey.record(0, 0)?;
    if is_member {
        set.readmit_replaced(&survey.dirs);
    }
    let assignments = set.assign(set.node(), &survey.dirs, 0)?;
    let findings = assignments.into_iter().enumerate().map(|(number, assignment)| {
        let (verdict, state) = match assignment.label {
            Ok(_) if assignment.is_new => (Verdict::Ok, "unused".to_owned()),
            Ok(_) => (Verdict::Ok, "in place".to_owned()),
            Err(outage) => (Verdict::Warn, format!("offline: {outage}")),
        };
        Finding::new(
            "drives",
            verdict,
            format!(
                "drive {number} ({}) is {state}",
                survey.dirs[assignment.directory].path
            ),
            "",
        )
    });
    Ok(findings.collect())
}
