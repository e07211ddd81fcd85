package console

import (
	"cmp"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// copiesPerStageMax limits the copies that the page lists for each stage.
const copiesPerStageMax = 50

// Queue is what the web page shows of the transfers of shards and replicas (copies) that run, wait, or are forecast by the
// planner. Every count of copies on the page comes from it, so that they agree.
type Queue struct {
	// Text sums up the queue. It is empty if the queue is empty.
	Text     string      `json:"text,omitempty"`
	Shards   StageCounts `json:"shards"`
	Replicas StageCounts `json:"replicas"`
	// Copies has the first copies of each stage, most urgent first.
	Copies []Copy `json:"copies,omitempty"`
	// Expected counts the waiting and forecast replicas by the node that is to receive them.
	Expected map[uint64]uint64 `json:"expected,omitempty"`
	// Waits says what the planner waits for while no copy runs.
	Waits []string `json:"waits,omitempty"`
	// Pause and Cancellation are omitted unless they are in force.
	Pause        Hold `json:"pause,omitzero"`
	Cancellation Hold `json:"cancellation,omitzero"`
}

// StageCounts counts the copies in each stage.
type StageCounts struct {
	Running  uint64 `json:"running"`
	Waiting  uint64 `json:"waiting"`
	Forecast uint64 `json:"forecast"`
}

// Copy is the move of a shard to a group, or the copy of a group's replica to a node.
type Copy struct {
	// Stage is "running", "waiting" or "forecast".
	Stage string `json:"stage"`
	// Urgency is "repair", "order", "drain", "relief" or "balancing". It is omitted if it is unknown.
	Urgency string `json:"urgency,omitempty"`
	// Shard and From are omitted for a replica.
	Shard *uint64 `json:"shard,omitempty"`
	From  uint64  `json:"from,omitempty"`
	// Group receives the shard or the replica.
	Group uint64 `json:"group"`
	// Node receives the replica. It is omitted until the planner has chosen it.
	Node uint64 `json:"node,omitempty"`
	// Move is the key in State.Moves, if the shard has a move yet.
	Move    uint64 `json:"move,omitempty"`
	Waiting string `json:"waiting,omitempty"`
	// Received counts the bytes of a replica that have arrived. Bytes estimates the size on a disk, which can be far less.
	Received uint64 `json:"received,omitempty"`
	Bytes    uint64 `json:"bytes,omitempty"`
}

// Hold is the time during which an operator has paused or cancelled the copies.
type Hold struct {
	Since int64 `json:"since"`
	// Until is omitted if the hold lasts until an operator ends it.
	Until int64  `json:"until,omitempty"`
	User  string `json:"user,omitempty"`
}

// queueOf returns the queue for the page. response is nil if it is unknown.
func queueOf(response *flotillav1.ListCopiesResponse, s *flotillav1.ClusterStatus) Queue {
	response = cmp.Or(response, new(flotillav1.ListCopiesResponse))
	queue := Queue{Text: report.QueueText(response), Shards: stageCountsOf(response.Shards), Replicas: stageCountsOf(response.Replicas),
		Expected: response.ExpectedReplicas, Pause: holdOf(s.GetHolds().GetPause()), Cancellation: holdOf(s.GetHolds().GetCancellation())}
	for _, c := range response.Copies {
		queue.Copies = append(queue.Copies, Copy{Stage: report.StageName(c.Stage), Urgency: c.Urgency, Shard: c.Shard, From: c.FromGroup,
			Group: c.Group, Node: c.NodeId, Move: c.Move, Waiting: truncate(c.WaitingFor), Received: c.BytesDone, Bytes: c.BytesTotal})
	}
	if queue.Text != "" && queue.Shards.Running+queue.Replicas.Running == 0 {
		for _, o := range response.Obstacles {
			if o.Kind != flotillav1.BalanceObstacle_KIND_HELD {
				queue.Waits = append(queue.Waits, sentence(truncate(o.Text)))
			}
		}
	}
	return queue
}

// alignProgress gives the progress in a status the counts of the queue, because the two are measured at different times.
func alignProgress(s *flotillav1.ClusterStatus, queue *flotillav1.ListCopiesResponse) {
	if queue == nil || queue.ForecastPending || s.Progress.GetShardsLeft()+s.Progress.GetReplicasLeft() == 0 {
		return
	}
	s.Progress = proto.CloneOf(s.Progress)
	s.Progress.ShardsLeft, s.Progress.ReplicasLeft = report.CopiesIn(queue.Shards), report.CopiesIn(queue.Replicas)
}

func stageCountsOf(c *flotillav1.CopyCounts) StageCounts {
	return StageCounts{Running: c.GetRunning(), Waiting: c.GetWaiting(), Forecast: c.GetForecast()}
}

func holdOf(p *flotillav1.HoldPeriod) Hold {
	return Hold{Since: p.GetSinceMs(), Until: p.GetUntilMs(), User: truncate(p.GetUser())}
}
