package standby

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// newRecordTimeout is the longest that a healthy standby waits for a new record. Archives save every 10 seconds by
// default.
const newRecordTimeout = 15 * time.Second

// IsStandbyName reports whether a cluster that is closed under this name is a standby.
func IsStandbyName(name string) bool { return strings.HasPrefix(name, backup.StandbyPrefix) }

// AbandonOptions are the options of AbandonStandby.
type AbandonOptions struct {
	// Archive is the location that the standby follows. The default is the directory that the follower has read.
	Archive backup.Location
	// AcceptLoss deletes the keys even if they may be the only copy.
	AcceptLoss bool
}

// AbandonStandby deletes the keys of a standby cluster, and opens it to clients. If the standby has a full copy, it first
// requires evidence that the primary or its archive (continuous backup) still exists. AbandonOptions.AcceptLoss skips that
// check.
func AbandonStandby(ctx context.Context, name string, cluster backup.Cluster, o AbandonOptions) error {
	state, _, err := readStandby(ctx, cluster)
	if err != nil {
		return err
	}
	if state.primary != "" && name != backup.StandbyPrefix+state.primary {
		return fmt.Errorf("nothing was deleted: this standby is named %s%s, not %.200q", backup.StandbyPrefix, state.primary, name)
	}
	if state.hasFullCopy {
		if !o.AcceptLoss {
			if err := findOtherCopy(ctx, cluster, state, o); err != nil {
				return fmt.Errorf("nothing was deleted, because this standby may have the only copy of cluster %s: %w. "+
					"If the archive exists, name it with --archive and its --key-file. If it is lost with the primary, "+
					"flotilla take-over --accept-loss opens the standby", state.primary, err)
			}
		}
		// Fence off the follower, which could otherwise open some groups while others are being cleared.
		if _, err := backup.CloseTarget(ctx, cluster, name, flotillav1.Closure_FOLLOW, clockAtStart); err != nil {
			return backup.IfInterrupted(ctx, err, "nothing was deleted, but the follower may have ended")
		}
	}
	return backup.Abandon(ctx, name, cluster)
}

// findOtherCopy returns nil if the primary still archives, or if its archive has all that the standby has.
func findOtherCopy(ctx context.Context, cluster backup.Cluster, state standbyState, o AbandonOptions) error {
	advances, err := awaitNewRecord(ctx, cluster, state, newRecordTimeout)
	if advances || err != nil {
		return err
	}
	repo, err := o.Archive.OrDirectory(state.source).Open(ctx)
	if err != nil {
		return err
	}
	defer repo.Close()
	return checkArchiveCovers(ctx, repo, state)
}

// awaitNewRecord reports whether the standby receives a record that was made after the given state was read.
func awaitNewRecord(ctx context.Context, cluster backup.Cluster, oldState standbyState, timeout time.Duration) (bool, error) {
	// firstReportAt is the time of the follower's first new report, by the standby's clocks. It is 0 until that report
	// arrives.
	firstReportAt := int64(0)
	for began := time.Now(); time.Since(began) < timeout; {
		closedState, err := backup.FirstClosedState(ctx, cluster)
		switch {
		case err != nil:
			return false, err
		case firstReportAt != 0 && closedState.GetReached() > firstReportAt:
			return true, nil
		case firstReportAt == 0 && closedState.GetReported() > oldState.reportedAt:
			firstReportAt = closedState.GetReported()
		case firstReportAt == 0 && time.Since(began) > followerDeadAfter:
			return false, nil
		}
		if err := tick.Sleep(ctx, backup.PollInterval); err != nil {
			return false, err
		}
	}
	return false, nil
}

// checkArchiveCovers reads the files that a restore would need. It returns nil if they have all that the standby has.
func checkArchiveCovers(ctx context.Context, repo *repository.Repository, state standbyState) error {
	ignore := func(string, error) {}
	intact, _, err := backup.IntactRecords(ctx, repo, state.primary, ignore)
	if errors.Is(err, backup.ErrNoArchive) {
		// The primary's successor may have deleted these records as outdated.
		if mention, _ := backup.LastMention(ctx, repo, state.primary); mention.Replaces == state.primary {
			intact, _, err = backup.IntactRecords(ctx, repo, mention.ID, ignore)
		}
	}
	if err != nil {
		return err
	}
	if last := intact[len(intact)-1]; last.Cut < state.cut {
		return fmt.Errorf("%s is intact only until %s", repo, backup.TimeText(last.Time().UnixMilli()))
	}
	return nil
}
