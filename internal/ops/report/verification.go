package report

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
)

// Loss describes damage that the cluster cannot repair, and how to recover from it.
type Loss struct {
	Group uint64 `json:"group"`
	// Shards is empty if the group has no shards, like the config group.
	Shards []uint64 `json:"shards"`
	Reason string   `json:"reason"`
	// Advice says what to do. It is printed before Commands.
	Advice string `json:"advice"`
	// Commands are the next steps. The operator replaces LOCATION, NEW_CLUSTER and NODE.
	Commands []string `json:"commands"`
}

// Losses returns the damage that the cluster cannot repair. Of the suggested commands, only flotilla verify --trust
// changes the data of this cluster.
func Losses(s *flotillav1.ClusterStatus) []Loss {
	return append(groupLosses(s), ConvertAll(s.GetVerification().GetBroken(), brokenLoss)...)
}

func brokenLoss(broken *flotillav1.BrokenValues) Loss {
	return Loss{Group: broken.Group, Shards: append([]uint64{}, broken.Shards...),
		Reason:   BrokenText(int(broken.Count)),
		Advice:   "The other keys are intact. Find the damaged keys, delete them, and restore them from an earlier backup with --prefix",
		Commands: []string{fmt.Sprintf("flotilla verify --group %d", broken.Group)}}
}

// groupLosses returns the groups whose damaged replicas cannot be repaired. The default advice is to restore a backup. The
// switch looks for a milder way: trusting one of the replicas that disagree, or recovering from a damaged one.
func groupLosses(s *flotillav1.ClusterStatus) []Loss {
	groups := s.GetGroups()
	return ConvertAll(s.GetVerification().GetLosses(), func(reported *flotillav1.Loss) Loss {
		loss := Loss{Group: reported.Group, Shards: append([]uint64{}, reported.Shards...), Reason: reported.Reason,
			Advice:   "Keep all data directories, start a new cluster, and restore a backup there",
			Commands: []string{"flotilla backup list LOCATION", "flotilla backup restore LOCATION --server NEW_CLUSTER"}}
		var group *flotillav1.GroupStatus
		if i := slices.IndexFunc(groups, func(g *flotillav1.GroupStatus) bool { return g.Id == reported.Group }); i >= 0 {
			group = groups[i]
		}
		survivor := reported.LastNode
		if len(group.GetReplicas()) == 1 {
			survivor = group.Replicas[0].NodeId
		}
		stillApplies := func(d *flotillav1.DamagedReplica) bool { return d.Group == reported.Group && !d.Halted }
		// A recovery can delete only the keys of shards. A replica that lists none has other unreadable records.
		maySurvive := func(d *flotillav1.DamagedReplica) bool {
			return d.Group == reported.Group && (d.Different || len(d.Shards) > 0)
		}
		isStopped := group.GetLeaderNode() == 0 && !slices.ContainsFunc(s.Verification.Damaged, stillApplies)
		switch {
		case reported.Disputed:
			loss.Advice = "Read the file `differences` in the data directory of its leader, and choose the node whose records are right"
			loss.Commands = []string{fmt.Sprintf("flotilla verify --group %d --trust NODE", reported.Group)}
		case reported.Group == uint64(raft.ConfigGroup) && isStopped:
			loss.Advice = "Stop all nodes, copy their data directories, and recover the config group with --use-damaged"
			loss.Commands = []string{"flotilla config recover --help"}
		case reported.Group == uint64(raft.ConfigGroup):
			loss.Commands[0] = "flotilla backup create LOCATION"
		case !slices.ContainsFunc(s.Verification.Damaged, maySurvive):
			loss.Advice = "The group's own records are unreadable, so `flotilla group recover` cannot help. " + loss.Advice
		case survivor != 0:
			loss.Advice = fmt.Sprintf("To continue without the unreadable keys, see `flotilla group recover %d --from %d`. "+
				"Otherwise keep all data directories, start a new cluster, and restore a backup there", reported.Group, survivor)
		case !slices.ContainsFunc(s.Verification.Damaged, stillApplies):
			loss.Advice = fmt.Sprintf("To continue from one replica, without its unreadable keys, see `flotilla group recover %d --from NODE`. "+
				"Otherwise keep all data directories, start a new cluster, and restore a backup there", reported.Group)
		}
		return loss
	})
}

// Text describes the loss and gives the advice. The caller prints Commands after it.
func (l Loss) Text() string {
	affected := "Shards " + strings.ReplaceAll(phrase.IDs(l.Shards), " ", ", ") + " are affected"
	switch len(l.Shards) {
	case 0:
		affected = "No shard is affected"
	case 1:
		affected = fmt.Sprintf("Shard %d is affected", l.Shards[0])
	}
	return fmt.Sprintf("group %d cannot be repaired: %s. %s. %s", l.Group, l.Reason, affected, l.Advice)
}

// Finding records that damage was found or repaired.
type Finding struct {
	Time string `json:"time"`
	Kind string `json:"kind"`
	// Node is 0 if it is unknown which replica is wrong. Group is 0 if the finding is about a file.
	Node  uint64 `json:"node"`
	Group uint64 `json:"group"`
	Text  string `json:"text"`
}

// Verification is the state of the checks for damage.
type Verification struct {
	// EveryMs is 0 if the background checks are off.
	EveryMs int64 `json:"every_ms"`
	// Verified is the time since which all data has been checked at least once. It is empty if no check has completed,
	// or the time is unknown.
	Verified string `json:"verified"`
	Overdue  bool   `json:"overdue"`
	// Found and Repaired count all findings, and Findings has the latest.
	Found    uint64    `json:"found"`
	Repaired uint64    `json:"repaired"`
	Findings []Finding `json:"findings"`
	Lost     []Loss    `json:"lost"`
}

// VerificationOf returns nil if the status says nothing about checks for damage.
func VerificationOf(s *flotillav1.ClusterStatus) *Verification {
	v := s.GetVerification()
	if v == nil {
		return nil
	}
	return &Verification{EveryMs: v.EveryMs, Verified: timeText(v.VerifiedMs), Overdue: v.Overdue, Found: v.Found, Repaired: v.Repaired,
		Lost: Losses(s), Findings: ConvertAll(v.Findings, func(f *flotillav1.Finding) Finding {
			return Finding{Time: timeText(f.TimeMs), Kind: f.Kind, Node: f.NodeId, Group: f.Group, Text: f.Text}
		})}
}

func timeText(ms int64) string {
	if ms == 0 {
		return ""
	}
	return time.UnixMilli(ms).UTC().Format(time.RFC3339)
}

// VerifiedText says when all data was last verified, and how much damage has ever been found.
func VerifiedText(v *flotillav1.Verification, formatTime func(time.Time) string) string {
	text := "not yet"
	switch {
	case v.Partial:
		text = "unknown"
	case v.VerifiedMs > 0:
		text = formatTime(time.UnixMilli(v.VerifiedMs))
	}
	if v.EveryMs == 0 {
		text += " (verify-every is off)"
	}
	if v.Found > 0 {
		text += fmt.Sprintf("; so far %s of damage and %s", phrase.Count(v.Found, "finding"), phrase.Count(v.Repaired, "repair"))
	}
	return text
}

// findingsShownFor is how long the status shows a finding. The event log keeps it longer.
const findingsShownFor = 7 * 24 * time.Hour

// RecentFindings returns a line for each recent finding, oldest first.
func RecentFindings(s *flotillav1.ClusterStatus, now time.Time) (lines []string) {
	for _, f := range s.GetVerification().GetFindings() {
		if now.Sub(time.UnixMilli(f.TimeMs)) > findingsShownFor {
			continue
		}
		subject := fmt.Sprintf("group %d", f.Group)
		if f.NodeId != 0 {
			subject = NodeText(s, f.NodeId)
		}
		lines = append(lines, fmt.Sprintf("%s %s: %s", timeText(f.TimeMs), subject, Printable(f.Text)))
	}
	return lines
}

// BrokenText says that some large values lack a part.
func BrokenText(count int) string {
	return "a part is missing from " + phrase.Count(count, "large value")
}

// BrokenKey is a large value that lacks a part.
type BrokenKey struct {
	Database int `json:"database"`
	// Key is the name as a quoted string in Go's syntax, because it may be any bytes. It is empty if the user may not
	// read the key.
	Key string `json:"key"`
}

// BrokenKeyOf converts a stored name, which is empty if the user may not read the key.
func BrokenKeyOf(name []byte) BrokenKey {
	if len(name) == 0 {
		return BrokenKey{}
	}
	database, key := keyname.Split(name)
	return BrokenKey{Database: database, Key: strconv.Quote(string(key))}
}

func (k BrokenKey) String() string {
	if k.Key == "" {
		return "a part is missing: a key that you may not read; the log of its group's leader names it"
	}
	return fmt.Sprintf("a part is missing: the key %s of database %d", k.Key, k.Database)
}
