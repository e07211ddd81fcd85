package cycles

import (
	"fmt"
	"strings"
	"time"
)

// Txn is a transaction, or a single operation, as its client saw it.
type Txn struct {
	Name       string
	Client     int // who keeps the order of time: only transactions of the same client have to
	Begin, End time.Duration
	Outcome    Outcome
	Early      bool // what it did not read may have been written before it
	Ops        []Op // in the order in which they ran
}

// Outcome is what a client knows of the outcome of a transaction.
type Outcome uint8

// The outcomes.
const (
	Committed Outcome = iota
	Aborted           // it had no effect, and never will
	Unknown           // it may take effect at any time after its begin, or never; End is not used
)

// Kind is the kind of an operation.
type Kind uint8

// The kinds.
const (
	Append   Kind = iota // adds Value to a list
	ReadList             // reads a list as Value
	Write                // writes a register
	Read                 // reads a register that exists
)

// Op is an operation of a transaction.
type Op struct {
	Kind Kind
	Key  string
	// Value of an Append is an element with a comma at its end that is appended once, and that of
	// a ReadList is all elements. Value of a Write is "" or a value that is written only once, so
	// that reads can tell the version of a write whose answer was lost.
	Value string
	// Version is that of the register. 0 means that it is not known. Only a Write may have 0.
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

// shorten leaves the end of a long list.
func shorten(list string) string {
	const most = 80
	if len(list) <= most {
		return list
	}
	return "..." + list[len(list)-most:]
}

// Anomaly is why no order of the transactions explains all answers.
type Anomaly struct {
	Name string
	// Why tells, for a cycle, the reason of each step.
	Why  []string
	Txns []*Txn // that take part
}

func (a *Anomaly) Error() string {
	var b strings.Builder
	b.WriteString(a.Name)
	for _, why := range a.Why {
		b.WriteString("\n  " + why)
	}
	for _, t := range a.Txns {
		b.WriteString("\n  " + t.String())
	}
	return b.String()
}
