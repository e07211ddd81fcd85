package topology

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A recovery of the config group may lose the last changes of users, which would let a deleted user log in again. Nodes
// that survive have these changes in their maps, and hand them in when they register.

// recoveredUsers describes the users after the latest recovery. It is zero if there was none at feature level 9 or later.
type recoveredUsers struct {
	// revision is the revision of the newest users that the cluster has got. It is an index of the log before the
	// recovery, so it cannot be compared with later revisions.
	revision uint64
	// isReplaceable is true until somebody gives an order on users, which older changes must not undo.
	isReplaceable bool
}

// RecoveredUsersRevision returns the revision of the newest users that the cluster has got from before its latest recovery.
func RecoveredUsersRevision(s *State) uint64 { return s.recoveredUsers.revision }

// RecoverUsers replaces the users by those that a node knew before the latest recovery, if its Changes method is true.
// The names of the nodes' certificates stay, because each node registers its own. It needs feature level 9. Its result is
// nil.
type RecoverUsers struct {
	Node raft.NodeID
	// The fields Revision, Enforced, Users and FormerUsers are those of the node's shardmap.Access.
	Revision    uint64
	Enforced    bool
	Users       []shardmap.User
	FormerUsers []uint64
}

func (RecoverUsers) tag() byte { return tagRecoverUsers }

// Changes reports whether the command's users are newer than those of the state, and can replace all of them.
func (c RecoverUsers) Changes(s *State) bool {
	if !s.recoveredUsers.isReplaceable || c.Revision <= s.recoveredUsers.revision {
		return false
	}
	size := 0
	for _, u := range c.Users {
		if len(u.Rules) > limits.UserBytesMax || checkNameIsNoNode(s, u.Name) != nil {
			return false
		}
		size += len(u.Name) + len(u.Rules)
	}
	return size <= limits.UsersBytesMax && len(c.Users) <= limits.UsersMax && len(c.FormerUsers) <= formerUsersMax
}

func (c RecoverUsers) applyTo(d *draft) {
	if !c.Changes(&d.State) {
		return
	}
	d.addEvent("recover-config", "cluster", fmt.Sprintf("node %d knew the users as of entry %d, which replace those of entry %d",
		c.Node, c.Revision, d.recoveredUsers.revision))
	c.replaceUsers(d)
	d.enforce(SetEnforced{On: c.Enforced})
	// The node's list continues that of the state. It also has the users that existed only in the lost entries.
	d.certificates.FormerUsers = append([]uint64(nil), c.FormerUsers...)
	d.touched[recordKey{kind: recordCertificates}] = true
	touchAccess(d)
	// Another node may know still newer users.
	setRecoveredUsers(d, recoveredUsers{revision: c.Revision, isReplaceable: true})
}

// replaceUsers changes only the users that differ, so that the events show what the recovery had lost.
func (c RecoverUsers) replaceUsers(d *draft) {
	newRules := make(map[string]string, len(c.Users))
	for _, u := range c.Users {
		newRules[u.Name] = u.Rules
	}
	var deleted []string
	isUnchanged := make(map[string]bool, len(d.Users))
	for _, u := range d.Users {
		rules, exists := newRules[u.Name]
		isUnchanged[u.Name] = exists && rules == u.Rules
		if !exists {
			deleted = append(deleted, u.Name)
		}
	}
	d.deleteUsers(DeleteUsers{Names: deleted})
	for _, u := range c.Users {
		if !isUnchanged[u.Name] {
			storeUser(d, PutUser{Name: u.Name, Rules: u.Rules, RedactedRules: "its rules from before the recovery"})
		}
	}
}

// awaitNewerUsers lets nodes hand in their users after a recovery.
func awaitNewerUsers(d *draft) {
	if d.Has(protocol.Level9) {
		setRecoveredUsers(d, recoveredUsers{revision: d.Access.Revision, isReplaceable: true})
	}
}

// keepPresentUsers is called for each order on users, even one that changes nothing. Somebody who deletes a user that the
// recovery has lost does not want it back.
func keepPresentUsers(d *draft) {
	if d.recoveredUsers.isReplaceable {
		setRecoveredUsers(d, recoveredUsers{revision: d.recoveredUsers.revision})
	}
}

func setRecoveredUsers(d *draft, r recoveredUsers) {
	d.recoveredUsers = r
	d.touched[recordKey{kind: recordRecoveredUsers}] = true
}
