//! Builds OCI container images that contain only the binary and its notices: one per architecture, and a
//! multi-architecture image.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{Installed, NOTICES, VERSION, reproducible::normalize, tar};
use crate::{arch::Arch, shell};

pub(super) fn write(Installed { root, arch, .. }: &Installed, packages: &Path) -> Result<PathBuf> {
    let layout = Layout::new(packages)?;
    let layer = packages.join("layer.tar");
    tar::write(&layer, root, ["usr/sbin/xbeat", NOTICES].into_iter())?;
    let content = format!("sha256:{}", hex::encode(Sha256::digest(fs::read(&layer)?)));
    shell::output(shell::command("gzip").arg("-9nf").arg(&layer))?;
    let compressed = layer.with_extension("tar.gz");
    let layer = layout.add("layer.v1.tar+gzip", &fs::read(&compressed)?)?;
    fs::remove_file(compressed)?;

    let config = json!({
        "architecture": arch.debian(), "os": "linux",
        "config": { "Entrypoint": ["/usr/sbin/xbeat"], "Cmd": ["run"], "Env": ["PATH=/usr/sbin"] },
        "rootfs": { "type": "layers", "diff_ids": [content] },
    });
    let config = layout.add("config.v1+json", config.to_string().as_bytes())?;
    let media = "application/vnd.oci.image.manifest.v1+json";
    let manifest = json!({ "schemaVersion": 2, "mediaType": media, "config": config, "layers": [layer] });
    let manifest = layout.add("manifest.v1+json", manifest.to_string().as_bytes())?;
    // Older versions of Docker read only this.
    let path = |blob: &Value| blob["digest"].as_str().unwrap_or_default().replace("sha256:", "blobs/sha256/");
    let docker = json!([{ "Config": path(&config), "RepoTags": [format!("xbeat:{VERSION}")], "Layers": [path(&layer)] }]);
    fs::write(layout.directory.join("manifest.json"), docker.to_string())?;
    layout.pack(manifest, &packages.join(name(*arch)))
}

/// Combines the per-architecture images into a multi-architecture image.
pub(super) fn join(packages: &Path) -> Result<PathBuf> {
    let images = Arch::ALL.map(|arch| (arch, packages.join(name(arch))));
    for (arch, image) in &images {
        let arch = arch.debian();
        let make = "`cargo xtask dist --processor";
        ensure!(image.exists(), "{} is missing: {make} {arch}` makes it", image.display());
    }
    let layout = Layout::new(packages)?;
    let mut manifests = Vec::new();
    for (arch, image) in images {
        let mut manifest = layout.import(&image)?;
        manifest["platform"] = json!({ "architecture": arch.debian(), "os": "linux" });
        manifests.push(manifest);
    }
    let media = "application/vnd.oci.image.index.v1+json";
    let index = json!({ "schemaVersion": 2, "mediaType": media, "manifests": manifests });
    let index = layout.add("index.v1+json", index.to_string().as_bytes())?;
    layout.pack(index, &packages.join(format!("xbeat-{VERSION}.oci.tar")))
}

fn name(arch: Arch) -> String {
    format!("xbeat-{VERSION}-{}.oci.tar", arch.debian())
}

/// An OCI image layout directory: content-addressed blobs, and an index that refers to the top-level
/// manifest.
struct Layout {
    directory: PathBuf,
}

impl Layout {
    fn new(packages: &Path) -> Result<Self> {
        let directory = packages.join("image");
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        fs::create_dir_all(directory.join("blobs/sha256"))?;
        Ok(Self { directory })
    }

    /// Adds a blob and returns its descriptor.
    fn add(&self, kind: &str, content: &[u8]) -> Result<Value> {
        let digest = hex::encode(Sha256::digest(content));
        fs::write(self.directory.join("blobs/sha256").join(&digest), content)?;
        let media = format!("application/vnd.oci.image.{kind}");
        Ok(json!({ "mediaType": media, "digest": format!("sha256:{digest}"), "size": content.len() }))
    }

    /// Adds the blobs of an image, and returns the descriptor of its first manifest.
    fn import(&self, image: &Path) -> Result<Value> {
        let mut tar = shell::command("tar");
        tar.arg("-xf").arg(image).arg("-C").arg(&self.directory).args(["./blobs", "./index.json"]);
        shell::output(&mut tar)?;
        let mut index: Value = serde_json::from_slice(&fs::read(self.directory.join("index.json"))?)?;
        let descriptor = index.pointer_mut("/manifests/0").and_then(Value::as_object_mut);
        let descriptor = descriptor.with_context(|| format!("{} has no image", image.display()))?;
        descriptor.remove("annotations");
        Ok(descriptor.clone().into())
    }

    /// Writes the archive, with `descriptor` tagged with the version.
    fn pack(self, mut descriptor: Value, file: &Path) -> Result<PathBuf> {
        // Podman takes a bare tag for a name. This is the full name that every engine gives to `xbeat:VERSION`.
        let name = format!("docker.io/library/xbeat:{VERSION}");
        descriptor["annotations"] =
            json!({ "org.opencontainers.image.ref.name": name, "io.containerd.image.name": name });
        let index = json!({ "schemaVersion": 2, "manifests": [descriptor] });
        fs::write(self.directory.join("index.json"), index.to_string())?;
        fs::write(self.directory.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
        normalize(&self.directory, 0)?;
        tar::write(file, &self.directory, ["."].into_iter())?;
        fs::remove_dir_all(self.directory)?;
        Ok(file.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use std::{env, process};

    use super::*;

    /// Does what a container engine does: selects its architecture and follows the descriptors.
    #[test]
    fn each_architecture_finds_its_binary_in_the_multi_arch_image() {
        let directory = env::temp_dir().join(format!("xbeat-image-{}", process::id()));
        for arch in Arch::ALL {
            let root = directory.join(arch.rust());
            fs::create_dir_all(root.join("usr/sbin")).unwrap();
            fs::create_dir_all(root.join(NOTICES)).unwrap();
            fs::write(root.join("usr/sbin/xbeat"), arch.rust()).unwrap();
            if arch == Arch::ARM64 {
                let missing = join(&directory).unwrap_err().to_string();
                assert!(missing.ends_with("`cargo xtask dist --processor arm64` makes it"), "{missing}");
            }
            write(&Installed { root, arch, date: 0 }, &directory).unwrap();
        }
        let image = join(&directory).unwrap();
        let unpack = |archive: &Path, into: &Path| {
            fs::create_dir_all(into).unwrap();
            shell::output(shell::command("tar").arg("-xf").arg(archive).arg("-C").arg(into)).unwrap();
        };
        let layout = directory.join("layout");
        unpack(&image, &layout);
        let blob = |entry: &Value| {
            layout.join(entry["digest"].as_str().unwrap().replace("sha256:", "blobs/sha256/"))
        };
        let read = |file: &Path| serde_json::from_slice::<Value>(&fs::read(file).unwrap()).unwrap();
        let index = read(&blob(&read(&layout.join("index.json"))["manifests"][0]));
        let names = read(&layout.join("index.json"))["manifests"][0]["annotations"].take();
        assert!(
            names["org.opencontainers.image.ref.name"]
                .as_str()
                .unwrap()
                .ends_with(&format!("/xbeat:{VERSION}"))
        );
        for arch in Arch::ALL {
            let manifests = index["manifests"].as_array().unwrap();
            let is_for = |entry: &&Value| entry["platform"]["architecture"] == arch.debian();
            let manifest = read(&blob(manifests.iter().find(is_for).unwrap()));
            assert_eq!(read(&blob(&manifest["config"]))["architecture"], arch.debian());
            let content = directory.join("content").join(arch.rust());
            unpack(&blob(&manifest["layers"][0]), &content);
            assert_eq!(fs::read_to_string(content.join("usr/sbin/xbeat")).unwrap(), arch.rust());
        }
        fs::remove_dir_all(directory).unwrap();
    }
}
