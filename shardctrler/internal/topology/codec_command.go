package topology

import (
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// commandVersion is the first byte of every command.
const commandVersion = 2

// The tag follows the version, and identifies the command.
const (
	tagInit byte = iota + 1
	tagRegister
	tagCommit
	tagFinish
	tagObserve
	tagPrefer
	tagOrderMove
	tagCancelMove
	tagReportMove
	tagAddGroups
	tagRemoveGroup
	tagDrainNode
	tagRemoveNode
	tagRecoverGroup
	tagTakeOver
	tagReportShards
	tagAdoptGroup
	tagRemakeShard
	tagStallMove
	// The following tags need feature level 2.
	tagRaiseLevel
	// tagRegisterAt and tagInitAt are for a Register and an Init that also carry a feature level.
	tagRegisterAt
	tagInitAt
	// The following tags need feature level 3.
	tagPutUser
	tagDeleteUsers
	tagEnforce
	tagSigned
	tagNoteRestore
	// The following tags need feature level 4.
	tagSet
	tagOnce
	// The following tags need feature level 5.
	tagReportFailures
	tagEndProbation
	tagReportAbsence
	tagFinishMove
)

// The commands that record checks for damage need feature level 5 too.
const (
	tagReportPasses byte = 34 + iota
	tagReportDispute
	tagReportFindings
	// The following tags need feature level 6.
	tagRemakeShards
)

// The commands that pause and cancel copies need feature level 6 too.
const (
	tagPauseMoves byte = 42 + iota
	tagResumeMoves
	tagCancelAllMoves
	tagExpireHolds
)

// tagSetSpeed needs feature level 7.
const tagSetSpeed byte = 46

// tagHoldCopies identifies the body of an operation. It needs feature level 6.
const tagHoldCopies byte = 17

// The orders that state a goal need feature level 6.
const (
	tagMoveShards byte = 48 + iota
	tagDrainNodes
	tagMoveReplica
	tagUnpinReplicas
)

// The following tags need feature level 7.
const (
	tagMaintainNode byte = 56
	// tagSignedAt is for a UserOrder that also has a host.
	tagSignedAt     byte = 60
	tagRecordClears byte = 61
)

// tagMissingRights needs feature level 8.
const tagMissingRights byte = 62

// The following tags need feature level 9.
const (
	tagNameCertificates byte = 70 + iota
	tagRememberLocation
	tagRecoverUsers
	tagAddFormerUsers
	tagNoteServed
)

// These tags identify the body of an operation.
const (
	tagCreateGroups byte = iota + 1
	tagSetNodeState
	tagBirth
	tagTransferLeader
	tagChangeMembership
	tagStartMove
	tagDestroyGroup
	tagSetPreferred
	tagReassign
	tagNoteEffect
	tagRecover
	tagSettle
	// tagRebalance needs feature level 4.
	tagRebalance
	// tagBeginMoves and tagYieldMoves need feature level 6.
	tagBeginMoves
	tagYieldMoves
)

// EncodeCommand encodes a command for the log.
func EncodeCommand(v Command) []byte {
	c := new(codec)
	c.version(commandVersion)
	tag := v.tag()
	c.byte(&tag)
	c.command(tag, v)
	return c.b
}

// DecodeCommand decodes the output of EncodeCommand. Any other input is an error.
func DecodeCommand(b []byte) (Command, error) {
	c := &codec{b: b, reading: true}
	c.version(commandVersion)
	var tag byte
	c.byte(&tag)
	v := c.command(tag, nil)
	if err := c.end(); err != nil {
		return nil, err
	}
	return v, nil
}

// command writes or reads the fields of a command with the given tag. When writing, v is the command. When reading, v
// is nil, and the result is the decoded command.
func (c *codec) command(tag byte, v Command) Command {
	switch tag {
	case tagInit, tagInitAt:
		return codeFields(v, func(v *Init) {
			if tag == tagInitAt {
				c.level(&v.Level, protocol.Level2)
			}
			c.fields(&v.ClusterID, &v.Shards, &v.Replicas, &v.Groups, &v.ReplaceAfter)
			c.registration(&v.First)
			if v.Level >= protocol.Level4 {
				c.fields(&v.AutoGroups)
			}
			if v.Level >= protocol.Level6 {
				c.fields(&v.ClusterName, &v.Hash)
			}
			if v.Level >= protocol.Level9 {
				c.protection(&v.Protection)
			}
		})
	case tagRegister, tagRegisterAt:
		return codeFields(v, func(v *Register) {
			if tag == tagRegisterAt {
				c.level(&v.Highest, protocol.Level1)
			}
			c.fields(&v.ClusterID, &v.Node)
			c.registration(&v.Registration)
		})
	case tagCommit:
		return codeFields(v, func(v *Commit) {
			codeList(c, &v.Operations, c.operation)
			c.fields(&v.Applied, &v.Inputs)
		})
	case tagFinish:
		return codeFields(v, func(v *Finish) {
			c.fields(&v.Operation, &v.Done)
			c.reason(&v.Detail)
		})
	case tagObserve:
		return codeFields(v, func(v *Observe) { c.fields(&v.Group, &v.Epoch, &v.Members) })
	case tagPrefer:
		return codeFields(v, func(v *Prefer) { c.fields(&v.Group, &v.Node) })
	case tagOrderMove:
		return codeFields(v, func(v *OrderMove) { c.fields(&v.Shard, &v.To) })
	case tagMoveShards:
		return codeFields(v, func(v *MoveShards) { codeList(c, &v.Shards, c.reassigned) })
	case tagDrainNodes:
		return codeFields(v, func(v *DrainNodes) { c.fields(&v.Nodes, &v.Back) })
	case tagMaintainNode:
		return codeFields(v, func(v *MaintainNode) { c.fields(&v.Node, &v.For, &v.End) })
	case tagMoveReplica:
		return codeFields(v, func(v *MoveReplica) { c.fields(&v.Group, &v.From, &v.To) })
	case tagUnpinReplicas:
		return codeFields(v, func(v *UnpinReplicas) { c.fields(&v.Group) })
	case tagCancelMove:
		return codeFields(v, func(v *CancelMove) { c.fields(&v.Move) })
	case tagFinishMove:
		return codeFields(v, func(v *FinishMove) { c.fields(&v.Move) })
	case tagReportMove:
		return codeFields(v, func(v *ReportMove) { c.fields(&v.Move, &v.State, &v.Pause, &v.Bytes) })
	case tagAddGroups:
		return codeFields(v, func(v *AddGroups) {
			codeList(c, &v.Groups, c.newGroup)
			c.fields(&v.Config)
		})
	case tagRemoveGroup:
		return codeFields(v, func(v *RemoveGroup) { c.fields(&v.Group) })
	case tagDrainNode:
		return codeFields(v, func(v *DrainNode) { c.fields(&v.Node, &v.Back) })
	case tagRemoveNode:
		return codeFields(v, func(v *RemoveNode) { c.fields(&v.Node) })
	case tagRecoverGroup:
		return codeFields(v, func(v *RecoverGroup) { c.fields(&v.Group, &v.Node, &v.Replica) })
	case tagTakeOver:
		return codeFields(v, func(v *TakeOver) { c.fields(&v.ClusterID, &v.From, &v.Floor) })
	case tagReportShards:
		return codeFields(v, func(v *ReportShards) {
			c.fields(&v.Operation, &v.Epoch)
			codeList(c, &v.Shards, func(s *Claim) { c.fields(&s.Shard, &s.Generation, &s.Serves, &s.HandedOff) })
		})
	case tagAdoptGroup:
		return codeFields(v, func(v *AdoptGroup) { c.fields(&v.Group, &v.Epoch, &v.Members) })
	case tagRemakeShard:
		return codeFields(v, func(v *RemakeShard) { c.fields(&v.Shard) })
	case tagRemakeShards:
		return codeFields(v, func(v *RemakeShards) { c.fields(&v.Shards) })
	case tagPauseMoves:
		return codeFields(v, func(v *PauseMoves) { c.fields(&v.For) })
	case tagResumeMoves:
		return ResumeMoves{}
	case tagCancelAllMoves:
		return codeFields(v, func(v *CancelAllMoves) { c.fields(&v.For) })
	case tagExpireHolds:
		return codeFields(v, func(v *ExpireHolds) { c.fields(&v.Now) })
	case tagStallMove:
		return codeFields(v, func(v *StallMove) { c.fields(&v.Move, &v.Stalled) })
	case tagRaiseLevel:
		return codeFields(v, func(v *RaiseLevel) {
			c.level(&v.Level, protocol.Level2)
			c.fields(&v.Nodes)
			c.reason(&v.By)
			if v.Level >= protocol.Level9 {
				c.protection(&v.Protection)
			}
		})
	case tagPutUser:
		return codeFields(v, c.putUser)
	case tagNameCertificates:
		return codeFields(v, func(v *NameCertificates) {
			c.fields(&v.Node)
			codeList(c, &v.Names, c.text)
		})
	case tagRememberLocation:
		return codeFields(v, func(v *RememberLocation) { c.fields(&v.Digest) })
	case tagAddFormerUsers:
		return codeFields(v, func(v *AddFormerUsers) { c.fields(&v.Digests) })
	case tagRecoverUsers:
		return codeFields(v, func(v *RecoverUsers) {
			c.fields(&v.Node, &v.Revision, &v.Enforced)
			codeList(c, &v.Users, func(u *shardmap.User) { c.fields(&u.Name, &u.Rules, &u.Revision) })
			c.fields(&v.FormerUsers)
		})
	case tagDeleteUsers:
		return codeFields(v, func(v *DeleteUsers) { codeList(c, &v.Names, c.text) })
	case tagEnforce:
		return codeFields(v, func(v *SetEnforced) { c.fields(&v.On) })
	case tagSigned:
		return codeFields(v, c.signed)
	case tagSignedAt:
		return codeFields(v, func(v *UserOrder) {
			c.text(&v.Host)
			if v.Host == "" {
				c.fail("an order with an empty host")
			}
			c.signed(v)
		})
	case tagRecordClears:
		return codeFields(v, func(v *RecordClears) { codeList(c, &v.Clears, c.clear) })
	case tagNoteServed:
		return codeFields(v, func(v *NoteServed) { c.fields(&v.Shard, &v.Move) })
	case tagNoteRestore:
		return codeFields(v, func(v *NoteRestore) { c.reason(&v.Description) })
	case tagMissingRights:
		return codeFields(v, func(v *MissingRights) { c.fields(&v.Users, &v.Enforcement) })
	case tagSet:
		return codeFields(v, func(v *Set) { c.fields(&v.Name, &v.Number, &v.Text) })
	case tagOnce:
		return codeFields(v, c.once)
	case tagReportPasses:
		return codeFields(v, func(v *ReportPasses) {
			codeList(c, &v.Passes, c.pass)
			c.fields(&v.Verified)
		})
	case tagReportDispute:
		return codeFields(v, func(v *ReportDispute) { c.fields(&v.Group, &v.Shards) })
	case tagReportFindings:
		return codeFields(v, func(v *ReportFindings) {
			c.fields(&v.Node)
			codeList(c, &v.Findings, c.finding)
		})
	case tagReportFailures:
		return codeFields(v, func(v *ReportFailures) {
			c.fields(&v.Node)
			codeList(c, &v.Failures, func(f *Failure) { c.fields(&f.Number, &f.Age, &f.Cause, &f.Severe) })
		})
	case tagSetSpeed:
		return codeFields(v, c.verdict)
	case tagReportAbsence:
		return codeFields(v, func(v *ReportAbsence) { c.fields(&v.Node) })
	case tagEndProbation:
		return codeFields(v, func(v *EndProbation) { c.fields(&v.Node, &v.Number) })
	}
	c.failTag("a command", tag)
	return nil
}

// signed writes or reads a UserOrder, which contains another command.
func (c *codec) signed(v *UserOrder) {
	var tag byte
	if !c.reading {
		tag = v.Order.tag()
	}
	c.text(&v.User)
	c.byte(&tag)
	if tag == tagSigned || tag == tagSignedAt || tag == tagOnce {
		c.fail("an order that is signed twice")
		return
	}
	v.Order = c.command(tag, v.Order)
}

// once writes or reads a Once, which may contain another command.
func (c *codec) once(v *Once) {
	var tag byte
	if v.Order != nil {
		tag = v.Order.tag()
	}
	c.fields(&v.ID, &v.After, &v.Subject, &v.Note, &v.Refused)
	c.byte(&tag)
	if tag == tagOnce {
		c.fail("an order that is stamped twice")
	} else if tag != 0 {
		v.Order = c.command(tag, v.Order)
	}
}

// codeFields writes the fields of v, or reads them into a new T if v is nil.
func codeFields[T any](v any, fields func(*T)) T {
	value, _ := v.(T)
	fields(&value)
	return value
}

func (c *codec) registration(r *Registration) {
	c.fields(&r.RandomID, &r.Name, &r.Zone, &r.Addr, &r.GossipAddr, &r.RespAddr, &r.HTTPAddr, &r.Version)
}

func (c *codec) putUser(v *PutUser) {
	c.fields(&v.Name, &v.Rules, &v.BaseRevision)
	c.reason(&v.RedactedRules)
}

func (c *codec) protection(p *Protection) {
	codeList(c, &p.Nodes, c.nodeCertificate)
	codeList(c, &p.Users, c.putUser)
}

func (c *codec) nodeCertificate(n *shardmap.NodeCertificate) { c.fields(&n.Node, &n.Name) }

func (c *codec) operation(o *Operation) {
	c.fields(&o.ID, &o.At, &o.Decision)
	c.reason(&o.Reason)
	var tag byte
	if !c.reading {
		tag = o.Body.tag()
	}
	c.byte(&tag)
	body := c.body(tag, o.Body)
	if c.reading {
		o.Body = body
	}
}

// body is like command, for the body of an operation.
func (c *codec) body(tag byte, v Body) Body {
	switch tag {
	case tagCreateGroups:
		return codeFields(v, func(v *CreateGroups) {
			codeList(c, &v.Groups, c.newGroup)
			c.fields(&v.Owners)
		})
	case tagSetNodeState:
		return codeFields(v, func(v *SetNodeState) { c.fields(&v.Node, &v.State) })
	case tagBirth:
		return codeFields(v, func(v *Birth) { c.fields(&v.Group, &v.Generation) })
	case tagTransferLeader:
		return codeFields(v, func(v *TransferLeader) { c.fields(&v.Group, &v.Epoch, &v.To) })
	case tagChangeMembership:
		return codeFields(v, func(v *ChangeMembership) {
			added := uint64(v.Added)
			c.fields(&v.Group, &v.Epoch, &v.Members, &added)
			v.Added = int(added & 0xffff)
		})
	case tagStartMove:
		return codeFields(v, func(v *StartMove) { c.fields(&v.Shard, &v.From, &v.To, &v.Generation) })
	case tagBeginMoves:
		return codeFields(v, func(v *BeginMoves) { codeNumbers(c, &v.Moves) })
	case tagYieldMoves:
		return codeFields(v, func(v *YieldMoves) { codeNumbers(c, &v.Moves) })
	case tagDestroyGroup:
		return codeFields(v, func(v *DestroyGroup) { c.fields(&v.Group) })
	case tagSetPreferred:
		return codeFields(v, func(v *SetPreferred) { c.fields(&v.Group, &v.Node) })
	case tagReassign:
		return codeFields(v, func(v *Reassign) {
			c.fields(&v.Config)
			codeList(c, &v.Shards, c.reassigned)
			c.fields(&v.Expected.Group, &v.Expected.Weight)
		})
	case tagNoteEffect:
		return codeFields(v, func(v *NoteEffect) { c.fields(&v.Config, &v.Has, &v.Others) })
	case tagRecover:
		return codeFields(v, func(v *Recover) { c.fields(&v.Group, &v.Node, &v.Replica, &v.Epoch, &v.Floor) })
	case tagHoldCopies:
		return codeFields(v, func(v *HoldCopies) {
			c.fields(&v.Held)
			c.heldCopies(&v.Moves, &v.Replicas)
		})
	case tagSettle:
		return codeFields(v, func(v *Settle) { c.fields(&v.Group) })
	case tagRebalance:
		return codeFields(v, func(v *Rebalance) {
			c.fields(&v.Config)
			codeList(c, &v.Add, c.newGroup)
			c.fields(&v.Remove)
			codeList(c, &v.Shards, c.reassigned)
		})
	}
	c.failTag("an operation", tag)
	return nil
}

func (c *codec) newGroup(g *NewGroup) { c.fields(&g.Nodes, &g.Preferred) }

func (c *codec) reassigned(r *Reassigned) { c.fields(&r.Shard, &r.To) }

func (c *codec) member(m *shardmap.Member) {
	c.fields(&m.Replica, &m.Node)
	c.flags(&m.Learner, &m.First, &m.Gone)
}
