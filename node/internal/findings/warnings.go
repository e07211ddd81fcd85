package findings

import (
	"context"
	"fmt"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/raft"
)

// DamageWarnings names the groups whose replicas on this node are damaged.
func DamageWarnings(damaged []raft.ReplicaKey) []string {
	var groups []uint64
	for _, key := range damaged {
		groups = append(groups, uint64(key.Group))
	}
	if len(groups) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("it has damaged data that is not repaired yet (groups: %s)", phrase.IDs(groups))}
}

// FileWarnings reports files that the node cannot repair.
func FileWarnings(files []filecheck.Problem) []string {
	if len(files) == 0 {
		return nil
	}
	return []string{strings.ToValidUTF8(fmt.Sprintf("%s is damaged or unreadable (%s): if this lasts, add another node, and drain this one",
		files[0].Path, files[0].Cause), "?")}
}

// DifferenceWarnings returns one line during the alarm that follows a difference between replicas.
func (r *Reporter) DifferenceWarnings() []string { return r.differences.warnings() }

// WatchDifferences ends that alarm when an operator has removed the file with the records. It runs until ctx ends.
func (r *Reporter) WatchDifferences(ctx context.Context) { r.differences.watch(ctx) }
