package concern

import (
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// Kind is a kind of concern. Each kind except Other has an alert, whose name is "Flotilla" followed by the kind.
type Kind string

// The runbooks in docs/monitoring.md and docs/damage.md explain the kinds. Their values must not change.
const (
	NodeDown   Kind = "NodeDown"
	NotReady   Kind = "NotReady"
	NoQuorum   Kind = "NoQuorum"
	NoLeader   Kind = "NoLeader"
	FewCopies  Kind = "FewCopies"
	LastCopy   Kind = "LastCopy"
	WeakZone   Kind = "WeakZone"
	NoZone     Kind = "NoZone"
	ShardsLost Kind = "ShardsLost"

	CannotRestart      Kind = "CannotRestart"
	CertificateExpires Kind = "CertificateExpires"
	ClockWrong         Kind = "ClockWrong"
	NodeSlow           Kind = "NodeSlow"
	Standstill         Kind = "Standstill"
	NodeOnProbation    Kind = "NodeOnProbation"

	DiskFull          Kind = "DiskFull"
	DiskSpaceLow      Kind = "DiskSpaceLow"
	WritesRefused     Kind = "WritesRefused"
	DiskSlow          Kind = "DiskSlow"
	CompactionsBehind Kind = "CompactionsBehind"
	EtcdNearlyFull    Kind = "EtcdNearlyFull"

	RequestsFail       Kind = "RequestsFail"
	RequestsSlow       Kind = "RequestsSlow"
	Overloaded         Kind = "Overloaded"
	MemoryShort        Kind = "MemoryShort"
	ConnectionsRefused Kind = "ConnectionsRefused"
	TransactionsWait   Kind = "TransactionsWait"

	DamageFound         Kind = "DamageFound"
	DamageNotRepaired   Kind = "DamageNotRepaired"
	FileDamaged         Kind = "FileDamaged"
	ReplicasDiffered    Kind = "ReplicasDiffered"
	BeyondRepair        Kind = "BeyondRepair"
	ShardQuarantined    Kind = "ShardQuarantined"
	VerificationOverdue Kind = "VerificationOverdue"

	MoveHeld    Kind = "MoveHeld"
	MoveFailed  Kind = "MoveFailed"
	Stalled     Kind = "Stalled"
	CannotPlace Kind = "CannotPlace"

	BackupOld   Kind = "BackupOld"
	ArchiveLate Kind = "ArchiveLate"
	SourceLag   Kind = "SourceLag"

	// Other has no alert. It is the kind of warnings about options that do not fit the cluster.
	Other Kind = "Other"
)

// Kinds returns all kinds that have an alert.
func Kinds() []Kind {
	return []Kind{
		NodeDown, NotReady, NoQuorum, NoLeader, FewCopies, LastCopy, WeakZone, NoZone, ShardsLost,
		CannotRestart, CertificateExpires, ClockWrong, NodeSlow, Standstill, NodeOnProbation,
		DiskFull, DiskSpaceLow, WritesRefused, DiskSlow, CompactionsBehind, EtcdNearlyFull,
		RequestsFail, RequestsSlow, Overloaded, MemoryShort, ConnectionsRefused, TransactionsWait,
		DamageFound, DamageNotRepaired, FileDamaged, ReplicasDiffered, BeyondRepair, ShardQuarantined, VerificationOverdue,
		MoveHeld, MoveFailed, Stalled, CannotPlace,
		BackupOld, ArchiveLate, SourceLag,
	}
}

// Problems returns a problem of this kind for each text.
func (k Kind) Problems(texts ...string) []*flotillav1.Concern {
	return k.toConcerns(true /* isProblem */, texts)
}

// Warnings returns a warning of this kind for each text.
func (k Kind) Warnings(texts ...string) []*flotillav1.Concern {
	return k.toConcerns(false /* isProblem */, texts)
}

func (k Kind) toConcerns(isProblem bool, texts []string) (concerns []*flotillav1.Concern) {
	for _, text := range texts {
		concerns = append(concerns, &flotillav1.Concern{Kind: string(k), Problem: isProblem, Text: strings.ToValidUTF8(text, "?")})
	}
	return concerns
}

// These are the periods over which a node counts recent events; see flotillav1.RecentCounts.
const (
	ShortPeriod      = 2 * time.Minute
	LongPeriod       = 5 * time.Minute
	StandstillPeriod = 15 * time.Minute
	DamagePeriod     = time.Hour
)

// A request, or a sync of the log, is slow if it takes longer than its threshold here.
const (
	SlowRequest = 500 * time.Millisecond
	SlowSync    = 100 * time.Millisecond
)
