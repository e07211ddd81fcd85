package backupjob

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/base/mounts"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
)

// OpenLocation opens a location for new backups of a cluster, and initializes it if necessary. Unless isNew is true, it
// refuses a location without backups if that may be a share that is not mounted, and writes nothing there.
func OpenLocation(ctx context.Context, cluster *admin.Client, location backup.Location, isNew bool) (*repository.Repository, error) {
	repo, err := repository.Open(ctx, location.Name, location.Options)
	if errors.Is(err, repository.ErrNoRepository) {
		return createLocation(ctx, cluster, location, isNew)
	}
	if err != nil || isNew {
		return repo, err
	}
	names, err := repo.Names(ctx)
	if err == nil && len(names) == 0 {
		err = checkIsNew(ctx, cluster, location.Name, os.ReadFile)
	}
	if err != nil {
		return nil, errors.Join(err, repo.Close())
	}
	return repo, nil
}

// createLocation initializes a location only if the cluster can be backed up, because that fixes the location's key.
func createLocation(ctx context.Context, cluster *admin.Client, location backup.Location, isNew bool) (*repository.Repository, error) {
	nodes, err := cluster.ConnectNodes()
	if err != nil {
		return nil, err
	}
	defer nodes.Close()
	m, err := nodes.Map(ctx)
	if err == nil {
		err = backup.CheckCanCopy(ctx, nodes, m)
	}
	if err == nil && !isNew {
		err = checkIsNew(ctx, cluster, location.Name, os.ReadFile)
	}
	if err != nil {
		return nil, err
	}
	return repository.Create(ctx, location.Name, location.Options)
}

// checkIsNew returns an error if an empty location lacks its volume, if the cluster has stored backups there, or if the
// cluster cannot tell.
func checkIsNew(ctx context.Context, cluster *admin.Client, dest string, readFile func(path string) ([]byte, error)) error {
	name, err := repository.LocationName(dest)
	if err != nil {
		return err
	}
	if filepath.IsAbs(name) {
		if point := mounts.Missing(readFile, name); point != "" {
			return fmt.Errorf("nothing was changed: %s has no backups, and /etc/fstab names a volume at %s that is not mounted. "+
				"Mount it, or remove that line if it is outdated", name, point)
		}
	}
	wasUsed, err := cluster.RemembersLocation(ctx, name)
	if err != nil {
		return fmt.Errorf("nothing was changed: %s is empty, and it is unknown whether it had backups: %w", name, err)
	}
	if wasUsed {
		return fmt.Errorf("nothing was changed: %s has no backups, although this cluster has stored some there. "+
			"Check that its disk is mounted. If you have emptied it on purpose, add --new-location once", name)
	}
	return nil
}

// rememberLocation tells the cluster that a location has a backup. It is called only after one is saved, so that a first
// backup that fails can be repeated.
func rememberLocation(ctx context.Context, cluster *admin.Client, repo *repository.Repository) error {
	if err := cluster.RememberLocation(ctx, repo.String()); err != nil {
		return fmt.Errorf("the cluster may not know that %s has backups: %w", repo, err)
	}
	return nil
}
