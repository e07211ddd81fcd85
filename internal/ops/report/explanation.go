package report

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearwire"
)

// Explanation is the JSON form of the output of flotilla explain. Its lists are never null.
type Explanation struct {
	Subject    string      `json:"subject"`
	Facts      []string    `json:"facts"`
	Candidates []Candidate `json:"candidates"`
	Events     []Event     `json:"events"`
	// Parts is set for a decision. It explains each affected shard, group or node at the time of the decision.
	Parts []Explanation `json:"parts"`
}

// Candidate is a group that could serve a shard, or a node that could host a replica.
type Candidate struct {
	ID      uint64   `json:"id"`
	Name    string   `json:"name"`
	Chosen  bool     `json:"chosen"`
	For     []string `json:"for"`
	Against []string `json:"against"`
}

// Event records an operator's order, a decision of the planner, or the result of either.
type Event struct {
	ID      uint64 `json:"id"`
	Time    string `json:"time"`
	Kind    string `json:"kind"`
	Subject string `json:"subject"`
	// Name is the node's name if the subject is a node.
	Name   string `json:"name"`
	Reason string `json:"reason"`
	// User is the user who gave the order. It is empty if the event is not an order, or the user is unknown.
	User string `json:"user"`
	// Host is the address of that user's client, if it is known.
	Host string `json:"host,omitempty"`
	// Cleared is set for the kind "clear". Time then lies before the first deletion.
	Cleared *ClearedRange `json:"cleared,omitempty"`
	// Operation is the ID of the related operation or move, and Decision is the ID of the related decision. Each is 0
	// if there is none.
	Operation uint64 `json:"operation"`
	Decision  uint64 `json:"decision"`
}

// ClearedRange is what a clear has deleted. Names that are not UTF-8 are exact only in the reason of the event.
type ClearedRange struct {
	Kind     string `json:"kind"`
	Database uint64 `json:"database"`
	Etcd     string `json:"etcd,omitempty"`
	Prefix   string `json:"prefix,omitempty"`
	Start    string `json:"start,omitempty"`
	End      string `json:"end,omitempty"`
	// Truncated is true if a name is incomplete.
	Truncated bool `json:"truncated,omitempty"`
	// Hidden is true if the names are omitted, because the user may not read these keys.
	Hidden bool `json:"hidden,omitempty"`
	// LastRequest is set if the event may stand for several clears of the range.
	LastRequest string `json:"last_request,omitempty"`
}

// ToExplanation converts an explanation of the config group.
func ToExplanation(x *flotillav1.Explanation) Explanation {
	identity := func(text string) string { return text }
	return Explanation{
		Subject: x.Subject,
		Facts:   ConvertAll(x.Facts, identity),
		Candidates: ConvertAll(x.Candidates, func(c *flotillav1.Candidate) Candidate {
			return Candidate{ID: c.Id, Name: c.Name, Chosen: c.Chosen, For: ConvertAll(c.For, identity), Against: ConvertAll(c.Against, identity)}
		}),
		Events: ConvertAll(x.Events, ToEvent),
		Parts:  ConvertAll(x.Parts, ToExplanation),
	}
}

// ToEvent converts an event of the config group.
func ToEvent(e *flotillav1.Event) Event {
	event := Event{ID: e.Id, Time: e.Time, Kind: e.Kind, Subject: e.Subject, Name: e.Name, Reason: ReasonText(e), User: e.User, Host: e.Host,
		Operation: e.Operation, Decision: e.Decision}
	if r := e.Cleared; r != nil {
		event.Cleared = &ClearedRange{Kind: r.Kind, Database: r.Database, Etcd: string(r.Etcd), Prefix: string(r.Prefix),
			Start: string(r.Start), End: string(r.End), Truncated: r.Truncated, Hidden: r.Hidden, LastRequest: e.LastRequest}
	}
	return event
}

// ReasonText returns the reason of an event. For a clear, it adds the names of the range.
func ReasonText(e *flotillav1.Event) string {
	text := e.Reason
	if names := clearwire.DecodeRange(e.Cleared).Names(); names != "" {
		text += ": " + names
	}
	if e.Cleared.GetHidden() {
		text += ", which you may not read"
	}
	if e.LastRequest != "" {
		text += "; last request at " + e.LastRequest
	}
	return text
}

// ConvertAll converts a list. The result is never nil, so that JSON has no null.
func ConvertAll[A, B any](list []A, convert func(A) B) []B {
	out := make([]B, 0, len(list))
	for _, a := range list {
		out = append(out, convert(a))
	}
	return out
}

// SubjectText returns the subject of an event. If the subject is a node, it adds the node's name.
func SubjectText(e *flotillav1.Event) string {
	if e.Name == "" {
		return e.Subject
	}
	return e.Subject + " (" + e.Name + ")"
}
