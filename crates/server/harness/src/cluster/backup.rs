//! Saves a backup of a test cluster, and goes back to it.

use std::{fs, path::Path};

use super::Cluster;

impl Cluster {
    /// Saves a backup in a file, which it replaces.
    ///
    /// # Panics
    /// If the cluster has no quorum, or the file cannot be written.
    #[cfg(feature = "server")]
    pub async fn save_backup(&self, file: &Path) {
        use quorate_proto::cluster::v1::{SaveSnapshotRequest, save_snapshot_response::Part};
        use quorate_storage::backup::BackupFile;

        let admin = self.client().cluster();
        let parts = admin.save_snapshot(SaveSnapshotRequest::default()).await;
        let mut parts = parts.expect("a node sends its state");
        let mut next = async || parts.next().await.expect("the node is running")?.part;
        let Some(Part::Header(header)) = next().await else { panic!("the backup has no header") };
        let mut backup = BackupFile::create(file, &header, true).expect("the file can be created");
        while let Some(Part::Chunk(chunk)) = next().await {
            backup.chunk(&chunk.data).expect("the file can be written");
        }
        backup.finish().expect("the file can be written");
    }

    /// Kills all nodes, deletes their data, and restores a backup at the same addresses, so that existing
    /// clients reach the new cluster. Waits until it is ready.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub async fn restore_backup(&mut self, file: &Path) {
        for id in self.ids() {
            self.kill(id).await;
        }
        for id in self.ids() {
            let spec = &mut self.member_mut(id).spec;
            fs::remove_dir_all(&spec.dir).expect("the node's directory can be deleted");
            spec.restore = Some(file.to_owned());
            spec.bootstrap = true;
            self.restart(id).await;
        }
        self.wait_until_ready().await;
        for member in self.nodes.values_mut() {
            member.spec.bootstrap = false;
        }
    }
}
