package report

import (
	"fmt"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
)

// StageName returns "running", "waiting" or "forecast". It returns "unknown" for a stage of a later release.
func StageName(stage flotillav1.QueuedCopy_Stage) string {
	switch stage {
	case flotillav1.QueuedCopy_STAGE_RUNNING:
		return "running"
	case flotillav1.QueuedCopy_STAGE_WAITING:
		return "waiting"
	case flotillav1.QueuedCopy_STAGE_FORECAST:
		return "forecast"
	}
	return "unknown"
}

// CopiesIn returns the number of copies in all stages.
func CopiesIn(c *flotillav1.CopyCounts) uint64 {
	return c.GetRunning() + c.GetWaiting() + c.GetForecast()
}

// QueueText sums up a queue, such as "2 replicas and 15 shards: 3 running, 6 waiting, 8 forecast". It returns "" if the
// queue is empty.
func QueueText(q *flotillav1.ListCopiesResponse) string {
	shards, replicas := q.GetShards(), q.GetReplicas()
	subject := copiesText(CopiesIn(replicas), CopiesIn(shards))
	if subject == "" {
		return ""
	}
	var stages []string
	add := func(count uint64, stage string) {
		if count > 0 {
			stages = append(stages, fmt.Sprintf("%d %s", count, stage))
		}
	}
	add(shards.GetRunning()+replicas.GetRunning(), "running")
	add(shards.GetWaiting()+replicas.GetWaiting(), "waiting")
	add(shards.GetForecast()+replicas.GetForecast(), "forecast")
	return subject + ": " + strings.Join(stages, ", ")
}

// copiesText returns a text such as "2 replicas and 15 shards", or "" if both numbers are 0.
func copiesText(replicas, shards uint64) string {
	var parts []string
	if replicas > 0 {
		parts = append(parts, phrase.Count(replicas, "replica"))
	}
	if shards > 0 {
		parts = append(parts, phrase.Count(shards, "shard"))
	}
	return strings.Join(parts, " and ")
}
