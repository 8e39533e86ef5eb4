//! Tests of which jobs share a built folder, and of what its builds and its users get.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use convoy_inputs::{FolderBuild, Progress};
use convoy_packages::{Build, DownloadCache, Installer, JobEnvironment, PackagesError, Uv};
use convoy_process::Environment;

use crate::project::{LOCK_FILE, Project, lock_with};

const WHEEL: &str = "wheels = [{ url = 'https://index.example/a-1.whl' }]";
const OWN_PACKAGE: &str = "directory.path = '.'";

/// An installer on a node, without a sandbox or a lasting cache.
fn installer(project: &Project) -> Installer {
    Installer {
        uv: Uv::find(None).unwrap(),
        store: project.store(),
        python: None,
        is_sandboxed: false,
        cache: DownloadCache::Temporary,
    }
}

fn claim(project: &Project, installer: &Installer, sources: &[&str]) -> JobEnvironment {
    let lock = lock_with(sources) + "[tool.convoy]\npython = '3.12'\n";
    let mut code = project.code();
    code.add_generated(LOCK_FILE, lock.into_bytes());
    JobEnvironment::claim(installer, &project.spec, &project.import(&code)).unwrap()
}

fn folders(environment: &JobEnvironment) -> Vec<PathBuf> {
    Vec::from_iter(environment.layers().map(|layer| layer.folder()))
}

fn begin_build(environment: &JobEnvironment, index: usize) -> Result<Option<Build>, PackagesError> {
    let layer = environment.layers().nth(index).unwrap();
    layer.begin_build(&Progress::default())
}

fn variable<'a>(command: &'a Command, name: &str) -> Option<&'a OsStr> {
    command.get_envs().find(|(key, _)| *key == name)?.1
}

#[test]
fn jobs_share_their_dependencies_only_if_all_that_affects_the_build_is_equal() {
    let Some(mut project) = Project::in_own_process() else {
        return;
    };
    let plain = installer(&project);
    let folder = |project: &Project, installer: &Installer, source: &str| {
        folders(&claim(project, installer, &[source])).remove(0)
    };
    let first = folder(&project, &plain, WHEEL);
    project.write("code/train.py", "print('edited')");
    project
        .spec
        .env
        .insert("JOB_NOTE".to_owned(), "1".to_owned());
    assert_eq!(folder(&project, &plain, WHEEL), first);

    let mut seen = BTreeSet::from([first]);
    assert!(seen.insert(folder(&project, &plain, &WHEEL.replace("a-1", "a-2"))));
    let sandboxed = Installer {
        is_sandboxed: true,
        ..plain.clone()
    };
    assert!(seen.insert(folder(&project, &sandboxed, WHEEL)));
    project.write("python3", "");
    let with_python = Installer {
        python: Some(project.path("python3")),
        ..plain.clone()
    };
    assert!(seen.insert(folder(&project, &with_python, WHEEL)));
    for (name, value) in [
        ("UV_INDEX", "https://one.example"),
        ("UV_INDEX", "https://two.example"),
        ("SETUPTOOLS_SCM_PRETEND_VERSION", "1.0"),
    ] {
        project.spec.env.insert(name.to_owned(), value.to_owned());
        assert!(
            seen.insert(folder(&project, &plain, WHEEL)),
            "{name}={value}"
        );
    }
}

#[test]
fn builds_share_a_download_cache_and_what_is_built_with_it_only_within_one_member() {
    let Some(project) = Project::in_own_process() else {
        return;
    };
    let outputs = |cache: DownloadCache, source: &str| {
        let installer = Installer {
            cache,
            ..installer(&project)
        };
        let environment = claim(&project, &installer, &[source]);
        let build = begin_build(&environment, 0).unwrap().unwrap();
        let install = build.commands().remove(1);
        let cache = PathBuf::from(variable(&install, "UV_CACHE_DIR").unwrap());
        assert!(cache.starts_with(build.outputs().last().unwrap()));
        build.outputs()
    };
    let member = |name: &str| DownloadCache::Member(name.to_owned());
    let first = outputs(member("ada"), WHEEL);
    let changed = outputs(member("ada"), &WHEEL.replace("a-1", "a-2"));
    assert!(changed[0] != first[0] && changed[1] == first[1]);

    let mut seen = BTreeSet::from_iter(first);
    for cache in [
        member("grace"),
        DownloadCache::Admins,
        DownloadCache::Temporary,
    ] {
        for folder in outputs(cache, WHEEL) {
            assert!(seen.insert(folder));
        }
    }
    // The store has room for 100 MB, so for these packages only once.
    let large = WHEEL.replace(" }", ", size = 40_000_000 }");
    assert_eq!(outputs(member("ada"), &large).len(), 1);
}

#[test]
fn pinned_build_settings_reach_uv_and_a_build_without_isolation_has_no_cache() {
    let Some(project) = Project::in_own_process() else {
        return;
    };
    let settings = "python = '3.12'\nuv.no-build-isolation-package = ['fast']";
    let lock = format!("{}[tool.convoy]\n{settings}", lock_with(&[WHEEL]));
    let mut code = project.code();
    code.add_generated(LOCK_FILE, lock.into_bytes());
    let installer = Installer {
        cache: DownloadCache::Admins,
        ..installer(&project)
    };
    let code = project.import(&code);
    let environment = JobEnvironment::claim(&installer, &project.spec, &code).unwrap();
    assert_ne!(
        folders(&environment),
        folders(&claim(&project, &installer, &[WHEEL]))
    );
    let build = begin_build(&environment, 0).unwrap().unwrap();
    let file = build.commands()[1]
        .get_current_dir()
        .unwrap()
        .join("uv.toml");
    let text = fs::read_to_string(file).unwrap();
    assert_eq!(text.trim(), r#"no-build-isolation-package = ["fast"]"#);
    assert_eq!(build.outputs().len(), 1);
}

#[test]
fn own_packages_are_built_again_for_other_code_or_other_dependencies() {
    let Some(project) = Project::in_own_process() else {
        return;
    };
    let installer = installer(&project);
    let first = folders(&claim(&project, &installer, &[WHEEL, OWN_PACKAGE]));
    let sandboxed = Installer {
        is_sandboxed: true,
        ..installer.clone()
    };
    assert_ne!(
        folders(&claim(&project, &sandboxed, &[WHEEL, OWN_PACKAGE]))[1],
        first[1]
    );
    project.write("code/train.py", "print('edited')");
    let edited = folders(&claim(&project, &installer, &[WHEEL, OWN_PACKAGE]));
    assert_eq!(edited[0], first[0]);
    assert_ne!(edited[1], first[1]);
}

#[test]
fn shared_build_gets_neither_the_code_nor_the_other_variables_of_a_job() {
    let Some(mut project) = Project::in_own_process() else {
        return;
    };
    for name in [
        "UV_INDEX",
        "UV_CACHE_DIR",
        "UV_LINK_MODE",
        "PYTHONPATH",
        "JOB_NOTE",
    ] {
        project.spec.env.insert(name.to_owned(), "job".to_owned());
    }
    let environment = claim(&project, &installer(&project), &[WHEEL, OWN_PACKAGE]);
    let cache = folders(&environment)[0]
        .join(FolderBuild::TEMPORARY_FOLDER)
        .join("cache");
    let build = begin_build(&environment, 0).unwrap().unwrap();
    let commands = build.commands();
    assert_eq!(commands.len(), 2);
    for command in &commands {
        assert_eq!(variable(command, "UV_INDEX").unwrap(), "job");
        assert_eq!(variable(command, "JOB_NOTE"), None);
        assert_eq!(variable(command, "PYTHONPATH").unwrap(), "");
        assert_eq!(
            variable(command, "UV_CACHE_DIR").unwrap(),
            cache.as_os_str()
        );
        assert_eq!(variable(command, "UV_LINK_MODE").unwrap(), "hardlink");
        let sources = command.get_current_dir().unwrap();
        assert!(sources.join("uv.toml").exists() && !sources.join("train.py").exists());
        let lock = fs::read_to_string(sources.join(LOCK_FILE)).unwrap();
        assert!(
            lock.contains("a-1.whl") && !lock.contains("directory"),
            "{lock}"
        );
    }
    let own_build = begin_build(&environment, 1).unwrap().unwrap();
    let own_commands = own_build.commands();
    assert!(
        own_commands[0]
            .get_current_dir()
            .unwrap()
            .join("train.py")
            .exists()
    );
}

#[test]
fn environment_whose_python_is_gone_is_reported_and_kept_for_other_nodes() {
    let Some(project) = Project::in_own_process() else {
        return;
    };
    for is_sandboxed in [false, true] {
        let installer = Installer {
            is_sandboxed,
            ..installer(&project)
        };
        let environment = claim(&project, &installer, &[WHEEL]);
        let link = environment.python();
        let build = begin_build(&environment, 0).unwrap().unwrap();
        project.write("python3", "");
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        symlink(project.path("python3"), &link).unwrap();
        build.finish().unwrap();
        drop(build);
        assert!(begin_build(&environment, 0).unwrap().is_none());

        fs::remove_file(project.path("python3")).unwrap();
        let result = begin_build(&environment, 0);
        // A link that a sandbox has made is never followed outside one.
        match is_sandboxed {
            true => assert!(matches!(result, Ok(None)), "{result:?}"),
            false => assert!(
                matches!(result, Err(PackagesError::InterpreterGone(_))),
                "{result:?}"
            ),
        }
        assert!(link.is_symlink());
    }
}

#[test]
fn pinned_programs_come_first_and_the_pythonpath_of_the_machine_is_dropped() {
    let Some(project) = Project::in_own_process() else {
        return;
    };
    let installer = installer(&project);
    let without_own = claim(&project, &installer, &[WHEEL]);
    assert_eq!(without_own.variables(&Environment::new())["PYTHONPATH"], "");

    let environment = claim(&project, &installer, &[WHEEL, OWN_PACKAGE]);
    let layers = folders(&environment);
    let venv = format!("{}/venv", layers[0].display());
    let own = format!("{}/site-packages", layers[1].display());
    let of_job = [("PATH", "/job/bin"), ("PYTHONPATH", "src")];
    let of_job = of_job.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let variables = environment.variables(&Environment::from(of_job));
    assert_eq!(variables["PATH"], format!("{venv}/bin:{own}/bin:/job/bin"));
    assert_eq!(variables["PYTHONPATH"], format!("src:{own}"));
    assert_eq!(variables["VIRTUAL_ENV"], venv);
}
