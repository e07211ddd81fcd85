package backupjob

import (
	"context"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
)

// OpenLocation opens a location for new backups of a cluster, and initializes it if necessary. Unless isNew is true, it
// refuses a location without backups at which the cluster has stored some. That is how a share looks while it is not
// mounted, so nothing is written there.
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
		err = checkWasNeverUsed(ctx, cluster, location.Name)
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
		err = checkWasNeverUsed(ctx, cluster, location.Name)
	}
	if err != nil {
		return nil, err
	}
	return repository.Create(ctx, location.Name, location.Options)
}

// checkWasNeverUsed returns an error if the cluster has stored backups at an empty location, or cannot tell.
func checkWasNeverUsed(ctx context.Context, cluster *admin.Client, dest string) error {
	name, err := repository.LocationName(dest)
	if err != nil {
		return err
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
