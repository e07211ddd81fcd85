package standby

import (
	"context"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
)

// relocation lets a follower, the process that feeds a standby from an archive, notice that the archive's location (its
// directory or bucket) was lost and started anew under the same name. An open repository may never see that: it has the
// old directory, and the old encryption keys. A cut is the point in time that the standby has reached.
type relocation struct {
	// cut is the standby's cut when it last advanced, and quietSince is the time of that or of the last search.
	cut        int64
	quietSince time.Time
	// repo is the repository that the follower has opened itself, or nil.
	repo *repository.Repository
}

// isDue reports whether the standby has stayed at a cut for long enough to search, and then starts that time again.
func (r *relocation) isDue(cut int64) bool {
	if cut != r.cut || r.quietSince.IsZero() {
		r.cut, r.quietSince = cut, time.Now()
	}
	if time.Since(r.quietSince) < newRecordTimeout {
		return false
	}
	r.quietSince = time.Now()
	return true
}

func (r *relocation) close() {
	if r.repo != nil {
		r.repo.Close()
		r.repo = nil
	}
}

// findNewLocation switches to a location that was started anew, if no records arrive any more.
func (f *Follower) findNewLocation(ctx context.Context) {
	if f.Reopen == nil || !f.relocation.isDue(f.reporter.current().cut) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, backup.LocationTimeout)
	defer cancel()
	repo, err := f.Reopen(ctx)
	if err != nil {
		return // The follower's next turn reports what is wrong with the location.
	}
	if !f.isNewLocation(ctx, repo) {
		repo.Close()
		return
	}
	f.Logf("%s was started anew, so the follower reads it again", repo)
	f.giveUpReplayed(ctx)
	f.relocation.close()
	f.Repository, f.relocation.repo = repo, repo
}

// isNewLocation reports whether repo is not the open location, and has the primary up to the standby's cut. Without that, the
// replayed cluster must stay, because a take-over without the archive needs it.
func (f *Follower) isNewLocation(ctx context.Context, repo *repository.Repository) bool {
	newID, err := repo.ID(ctx)
	if err != nil {
		return false
	}
	// With the keys of the old location, the files of the new one look damaged.
	if oldID, err := f.Repository.ID(ctx); oldID == newID || (err != nil && !backup.IsDamage(err)) {
		return false
	}
	last, err := backup.LastRecord(ctx, repo, f.primaryID)
	return err == nil && last.Cut >= f.relocation.cut
}
