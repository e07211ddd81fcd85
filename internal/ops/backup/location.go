package backup

import (
	"context"
	"errors"
	"path/filepath"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
)

// locationTimeout limits a few small requests to a location that may be lost. The repository itself would retry them
// for minutes.
const locationTimeout = 10 * time.Second

// errNoLocation means that the operator has named no location, and that the cluster knows none that can be opened.
var errNoLocation = errors.New("the location of the archive is not known")

// Location is where an archive is, for commands that also work if it is lost.
type Location struct {
	// Name is a directory or the URL of a bucket. It is "" if the operator has named none.
	Name    string
	Options repository.Options
}

// orDirectory fills in a missing name with one that a cluster has recorded, if that is a directory. The recorded name
// of a bucket lacks its endpoint, so it could lead to the wrong server.
func (l Location) orDirectory(recorded string) Location {
	if l.Name == "" && filepath.IsAbs(recorded) {
		l.Name = recorded
	}
	return l
}

// open opens the repository. The caller must close it.
func (l Location) open(ctx context.Context) (*repository.Repository, error) {
	if l.Name == "" {
		return nil, errNoLocation
	}
	ctx, cancel := context.WithTimeout(ctx, locationTimeout)
	defer cancel()
	return repository.Open(ctx, l.Name, l.Options)
}
