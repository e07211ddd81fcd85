package backup

import (
	"context"
	"errors"
	"path/filepath"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup/repository"
)

// LocationTimeout limits a few small requests to a location that may be lost. The repository itself would retry them
// for minutes.
const LocationTimeout = 10 * time.Second

// ErrNoLocation means that the operator has named no location, and that the cluster knows none that can be opened.
var ErrNoLocation = errors.New("the location of the archive is not known")

// Location is where an archive is, for commands that also work if it is lost.
type Location struct {
	// Name is a directory or the URL of a bucket. It is "" if the operator has named none.
	Name    string
	Options repository.Options
}

// OrDirectory fills in a missing name with one that a cluster has recorded, if that is a directory. The recorded name
// of a bucket lacks its endpoint, so it could lead to the wrong server.
func (l Location) OrDirectory(recorded string) Location {
	if l.Name == "" && filepath.IsAbs(recorded) {
		l.Name = recorded
	}
	return l
}

// Open opens the repository. The caller must close it.
func (l Location) Open(ctx context.Context) (*repository.Repository, error) {
	if l.Name == "" {
		return nil, ErrNoLocation
	}
	ctx, cancel := context.WithTimeout(ctx, LocationTimeout)
	defer cancel()
	return repository.Open(ctx, l.Name, l.Options)
}
