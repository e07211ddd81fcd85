package cycles

import (
	"fmt"
	"strings"
	"time"
)

// Txn is a transaction, or a single operation, as its client saw it.
type Txn struct {
	Name string
	// Client identifies the client. Only transactions of the same client must respect real-time order.
	Client     int
	Begin, End time.Duration
	Outcome    Outcome
	// MayReadStale is true if the transaction is allowed to read an outdated state. A write that it missed may then still
	// precede it.
	MayReadStale bool
	// Behind is the distance in the history to a committed transaction that must come first, or 0. That is for pipelines.
	Behind int
	// Ops holds the operations in the order in which they ran.
	Ops []Op
}

// Outcome is what a client knows of the outcome of a transaction.
type Outcome uint8

// The outcomes.
const (
	Committed Outcome = iota
	// Aborted means that the transaction had no effect, and never will.
	Aborted
	// Unknown means that the transaction may take effect at any time after Begin, or never. End is not used.
	Unknown
)

// Kind is the kind of an operation.
type Kind uint8

// The kinds.
const (
	// Append adds Value to a list.
	Append Kind = iota
	// ReadList reads a whole list into Value.
	ReadList
	// Write writes a register.
	Write
	// Read reads a register that exists.
	Read
)

// Op is an operation of a transaction.
type Op struct {
	Kind Kind
	Key  string
	// For an Append, Value is a unique element that ends in a comma. For a ReadList, it holds all elements. For a
	// Write, it is empty or unique, so that reads can reveal the version of a write whose response was lost.
	Value string
	// Version is the register's version, or 0 if that is unknown. Only a Write may have 0.
	Version uint64
}

func (t *Txn) String() string {
	var b strings.Builder
	b.WriteString(t.Name)
	if t.Outcome == Unknown {
		fmt.Fprintf(&b, " from %v, outcome unknown:", t.Begin)
	} else {
		fmt.Fprintf(&b, " from %v to %v:", t.Begin, t.End)
	}
	for _, o := range t.Ops {
		fmt.Fprintf(&b, " %s;", o)
	}
	return b.String()
}

func (o Op) String() string {
	switch o.Kind {
	case Append:
		return fmt.Sprintf("append %s to %s", o.Value, o.Key)
	case ReadList:
		return fmt.Sprintf("%s is [%s]", o.Key, shorten(o.Value))
	case Write:
		return fmt.Sprintf("write version %d of %s", o.Version, o.Key)
	}
	return fmt.Sprintf("%s has version %d", o.Key, o.Version)
}

// shorten keeps only the end of a long list.
func shorten(list string) string {
	const lengthMax = 80
	if len(list) <= lengthMax {
		return list
	}
	return "..." + list[len(list)-lengthMax:]
}

// Anomaly describes why no order of the transactions explains all results.
type Anomaly struct {
	Name string
	// Reasons gives the reason for each step of a cycle.
	Reasons []string
	// Txns are the transactions involved.
	Txns []*Txn
}

func (a *Anomaly) Error() string {
	var b strings.Builder
	b.WriteString(a.Name)
	for _, why := range a.Reasons {
		b.WriteString("\n  " + why)
	}
	for _, t := range a.Txns {
		b.WriteString("\n  " + t.String())
	}
	return b.String()
}
