package topology

import (
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/clustername"
	"github.com/flotilla-kv/flotilla/internal/base/keyevents"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Policy has the settings of the cluster. The command Init gives them their first values. From feature level 4 on, the
// command Set changes them.
type Policy struct {
	// Replicas is the number of replicas of each data group.
	Replicas uint64
	// Groups is the initial number of groups.
	Groups uint64
	// ReplaceAfter is how long a node must be silent before its replicas are replaced, in milliseconds. Zero means
	// 5 minutes.
	ReplaceAfter uint64

	// The following fields are zero below feature level 4.

	// AutoGroups is true if the planner adds and removes groups.
	AutoGroups bool
	// Paused is true if the planner only repairs and executes orders, and does not balance.
	Paused bool
	// CopyRate limits how fast each node copies replicas and shards, in bytes per second. Zero selects the defaults.
	CopyRate uint64
	// LeaderZone is the zone in which groups should be led. Empty means any zone.
	LeaderZone string
	// RightsTimeout is how long a node keeps serving users with limited rights while it cannot reach the config group,
	// in milliseconds. Zero means forever.
	RightsTimeout uint64
	// MasterName is the name that Sentinel clients ask for. Empty means shardmap.DefaultMasterName.
	MasterName string

	// VerifyEvery is the period of the background checks for damaged data, in milliseconds. 0 means the default, and a
	// negative value turns them off. It is 0 below feature level 5.
	VerifyEvery int64

	// ClusterName is the name that new nodes and clients may expect. It is empty below feature level 6.
	ClusterName string
	// Hash is set by Init, and cannot be changed. It is shardmap.XXHash below feature level 6.
	Hash shardmap.Hash

	// KeyspaceEvents selects the keyspace notifications of the Redis port; see keyevents.Classes.Stored. It is empty if it
	// was never set, and below feature level 8.
	KeyspaceEvents string
	// CopyMinRate is the rate below which no node slows its copies down for clients, in bytes per second. It is 0 if it is
	// off, and below feature level 8.
	CopyMinRate uint64
}

// ReplaceAfterDefault is the default of Policy.ReplaceAfter.
const ReplaceAfterDefault = 5 * time.Minute

// ReplaceAfter returns ReplaceAfter as a duration, or the default.
func ReplaceAfter(p Policy) time.Duration {
	if p.ReplaceAfter == 0 {
		return ReplaceAfterDefault
	}
	return time.Duration(p.ReplaceAfter) * time.Millisecond
}

func (p Policy) rightsTimeout() time.Duration {
	return time.Duration(p.RightsTimeout) * time.Millisecond
}

const (
	day                = 24 * time.Hour
	verifyEveryDefault = 7 * day
)

func (p Policy) verifyEvery() time.Duration {
	if p.VerifyEvery == 0 {
		return verifyEveryDefault
	}
	return time.Duration(max(0, p.VerifyEvery)) * time.Millisecond
}

// VerifyEvery returns the period of the background checks, or 0 if there are none.
func (s *State) VerifyEvery() time.Duration {
	if !s.Has(protocol.Level5) {
		return 0
	}
	return s.Policy.verifyEvery()
}

// periodText formats a value of verify-every.
func periodText(d time.Duration) string {
	switch {
	case d == 0:
		return "off"
	case d%day == 0:
		return fmt.Sprintf("%dd", d/day)
	}
	return d.String()
}

// The names of the settings. They are stored in commands and events.
const (
	SettingReplicas       = "replicas"
	SettingGroups         = "groups"
	SettingCopyRate       = "copy-rate"
	SettingCopyMinRate    = "copy-min-rate"
	SettingReplaceAfter   = "replace-after"
	SettingBalancing      = "balancing"
	SettingLeaderZone     = "leader-zone"
	SettingRightsTimeout  = "rights-timeout"
	SettingMasterName     = "master-name"
	SettingVerifyEvery    = "verify-every"
	SettingClusterName    = "cluster-name"
	SettingKeyspaceEvents = keyevents.Name
)

// Setting returns the value of a setting as an operator writes it. It is stored in events, so it must not
// change.
func (p Policy) Setting(name string) string {
	switch name {
	case SettingReplicas:
		return fmt.Sprint(p.Replicas)
	case SettingGroups:
		return Choose(p.AutoGroups, "auto", "fixed")
	case SettingCopyRate:
		return Choose(p.CopyRate == 0, "default", bytesize.ExactText(p.CopyRate))
	case SettingCopyMinRate:
		return Choose(p.CopyMinRate == 0, "off", bytesize.ExactText(p.CopyMinRate))
	case SettingReplaceAfter:
		return ReplaceAfter(p).String()
	case SettingBalancing:
		return Choose(p.Paused, "off", "on")
	case SettingLeaderZone:
		return Choose(p.LeaderZone == "", "any", p.LeaderZone)
	case SettingRightsTimeout:
		return Choose(p.RightsTimeout == 0, "off", p.rightsTimeout().String())
	case SettingMasterName:
		return Choose(p.MasterName == "", shardmap.DefaultMasterName, p.MasterName)
	case SettingVerifyEvery:
		return periodText(p.verifyEvery())
	case SettingClusterName:
		return Choose(p.ClusterName == "", clustername.None, p.ClusterName)
	case SettingKeyspaceEvents:
		return Choose(p.KeyspaceEvents == "", keyevents.Default.String(), p.KeyspaceEvents)
	}
	return ""
}

// Set changes a setting, on an operator's request. It exists from feature level 4 on. Its result is nil.
type Set struct {
	Name string
	// Number is the new value, in the same unit as the corresponding field of Policy. For the setting "groups", 1 means
	// auto. For "balancing", 1 means on. For "verify-every", 0 means off.
	Number uint64
	// Text is the value of leader-zone, master-name, cluster-name or notify-keyspace-events.
	Text string
}

func (Set) tag() byte { return tagSet }

// Limits of the settings.
const (
	// copyRateMin ensures that each chunk of a copy arrives long before the copy counts as stalled.
	copyRateMin     = 64 << 10
	copyRateMax     = 1 << 40
	replaceAfterMin = time.Second
	replaceAfterMax = 10 * 365 * 24 * time.Hour
	// rightsTimeoutMin is longer than an election.
	rightsTimeoutMin = 5 * time.Second
	rightsTimeoutMax = replaceAfterMax
	verifyEveryMin   = time.Second
	verifyEveryMax   = 365 * day
)

// ErrNoSettingsYet refuses Set below feature level 4.
var ErrNoSettingsYet = Stalef("settings cannot be changed until the upgrade of the cluster is finished: run flotilla upgrade finish")

// ErrNoChecksYet refuses checks and their setting below feature level 5.
var ErrNoChecksYet = Stalef("checks for damage need feature level 5: upgrade all nodes to release 0.5.0 or later, " +
	"and run flotilla upgrade finish")

// checkSettingLevel returns an error if the feature level is too low for a setting.
func (s *State) checkSettingLevel(name string) error {
	switch {
	case !s.Has(protocol.Level4):
		return ErrNoSettingsYet
	case name == SettingVerifyEvery && !s.Has(protocol.Level5):
		return ErrNoChecksYet
	case name == SettingClusterName && !s.Has(protocol.Level6):
		return Stalef("a name for the cluster needs feature level 6: upgrade all nodes to release 0.6.0 or later, and run flotilla upgrade finish")
	case (name == SettingKeyspaceEvents || name == SettingCopyMinRate) && !s.Has(protocol.Level8):
		return Stalef("%s needs feature level 8: upgrade all nodes to release 0.8.0 or later, and run flotilla upgrade finish", name)
	}
	return nil
}

// With returns the policy with a setting changed.
func (p Policy) With(c Set) (Policy, error) {
	switch c.Name {
	case SettingReplicas:
		// The range depends on the feature level; see checkReplicas.
		p.Replicas = c.Number
	case SettingGroups:
		p.AutoGroups = c.Number == 1
	case SettingCopyRate:
		if c.Number != 0 && (c.Number < copyRateMin || c.Number > copyRateMax) {
			return p, Invalidf("copy-rate %s: want %s to %s, or default",
				bytesize.ExactText(c.Number), bytesize.ExactText(copyRateMin), bytesize.ExactText(copyRateMax))
		}
		p.CopyRate = c.Number
	case SettingCopyMinRate:
		if c.Number != 0 && (c.Number < copyRateMin || c.Number > copyRateMax) {
			return p, Invalidf("copy-min-rate %s: want %s to %s, or off",
				bytesize.ExactText(c.Number), bytesize.ExactText(copyRateMin), bytesize.ExactText(copyRateMax))
		}
		p.CopyMinRate = c.Number
	case SettingReplaceAfter:
		if c.Number < uint64(replaceAfterMin.Milliseconds()) || c.Number > uint64(replaceAfterMax.Milliseconds()) {
			return p, Invalidf("replace-after: want %v to %v", replaceAfterMin, replaceAfterMax)
		}
		p.ReplaceAfter = c.Number
	case SettingBalancing:
		p.Paused = c.Number != 1
	case SettingLeaderZone:
		p.LeaderZone = c.Text
	case SettingRightsTimeout:
		least, most := uint64(rightsTimeoutMin.Milliseconds()), uint64(rightsTimeoutMax.Milliseconds())
		if c.Number != 0 && (c.Number < least || c.Number > most) {
			return p, Invalidf("rights-timeout: want %v to %v, or off", rightsTimeoutMin, rightsTimeoutMax)
		}
		p.RightsTimeout = c.Number
	case SettingMasterName:
		p.MasterName = c.Text
	case SettingClusterName:
		p.ClusterName = c.Text
	case SettingKeyspaceEvents:
		p.KeyspaceEvents = c.Text
	case SettingVerifyEvery:
		switch {
		case c.Number == 0:
			p.VerifyEvery = -1
		case c.Number == uint64(verifyEveryDefault.Milliseconds()):
			p.VerifyEvery = 0
		case c.Number < uint64(verifyEveryMin.Milliseconds()) || c.Number > uint64(verifyEveryMax.Milliseconds()):
			return p, Invalidf("verify-every: want %v to %s, or off", verifyEveryMin, periodText(verifyEveryMax))
		default:
			p.VerifyEvery = int64(c.Number)
		}
	default:
		return p, Invalidf("there is no setting %.64q", c.Name)
	}
	return p, nil
}

func (d *draft) applySet(c Set) error {
	if err := d.checkSettingLevel(c.Name); err != nil {
		return err
	}
	if err := d.checkReplicas(c); err != nil {
		return err
	}
	next, err := d.Policy.With(c)
	if err != nil {
		return err
	}
	isNew := next != d.Policy
	nodesUp, zoneHasNode := uint64(0), false
	for _, n := range d.Nodes {
		if n.State == shardmap.NodeUp {
			nodesUp++
		}
		if n.State != shardmap.NodeRemoved && n.Zone == next.LeaderZone {
			zoneHasNode = true
		}
	}
	switch {
	case next.Replicas > d.Policy.Replicas && nodesUp < next.Replicas:
		return Stalef("%s up, and a group would need %d: add nodes first", phrase.StoredPlural(nodesUp, "node is", "nodes are"), next.Replicas)
	case isNew && c.Name == SettingLeaderZone && next.LeaderZone != "" && !zoneHasNode:
		return Stalef("no node is in zone %.64q: see `flotilla node list`", next.LeaderZone)
	}
	if c.Name == SettingReplicas {
		editHolds(d).renewReplicas()
	}
	if !isNew {
		return nil
	}
	if c.Name == SettingVerifyEvery {
		d.changeChecks().Since = d.Time
	}
	if d.Has(protocol.Level8) && next.Replicas < d.Policy.Replicas {
		abandonLearners(d)
	}
	d.setPolicy(next, c.Name, "an operator")
	if c.Name == SettingBalancing && next.Paused {
		editHolds(d).withdrawBalancing()
	}
	return nil
}

// setPolicy replaces the policy with next, in which the named setting differs, and adds an event for the change.
func (d *draft) setPolicy(next Policy, name, author string) {
	d.addEvent("set", "cluster", fmt.Sprintf("%s changes %s from %s to %s", author, name, d.Policy.Setting(name), next.Setting(name)))
	d.Policy = next
	d.touched[recordKey{kind: recordSettings}] = true
	d.mapChanged()
}

// turnOffAutoGroups changes the setting "groups" to fixed. Otherwise the planner would undo an operator's order to add
// or remove groups.
func (d *draft) turnOffAutoGroups() {
	if next := d.Policy; next.AutoGroups {
		next.AutoGroups = false
		d.setPolicy(next, SettingGroups, "an order to add or remove groups")
	}
}
