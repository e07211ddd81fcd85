package report

import flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"

// Explanation says why something is as it is, in JSON. No list is null.
type Explanation struct {
	Subject    string      `json:"subject"`
	Facts      []string    `json:"facts"`
	Candidates []Candidate `json:"candidates"`
	Events     []Event     `json:"events"`
	// Parts explain, for a decision, the things that it was about, as they were then.
	Parts []Explanation `json:"parts"`
}

// Candidate is a group that could have a shard, or a node that could have a replica.
type Candidate struct {
	ID      uint64   `json:"id"`
	Name    string   `json:"name"`
	Chosen  bool     `json:"chosen"`
	For     []string `json:"for"`
	Against []string `json:"against"`
}

// Event is an order of an operator, a decision of the planner, or what came of one.
type Event struct {
	ID      uint64 `json:"id"`
	Time    string `json:"time"`
	Kind    string `json:"kind"`
	Subject string `json:"subject"`
	Name    string `json:"name"` // of the node that is the subject, if it is one
	Reason  string `json:"reason"`
	User    string `json:"user"` // who gave the order; "": it was none, or that is not known
	// The operation or move, and the decision, to which the event belongs; 0 if none.
	Operation uint64 `json:"operation"`
	Decision  uint64 `json:"decision"`
}

// ToExplanation converts an explanation of the config group.
func ToExplanation(x *flotillav1.Explanation) Explanation {
	same := func(text string) string { return text }
	return Explanation{
		Subject: x.Subject,
		Facts:   Each(x.Facts, same),
		Candidates: Each(x.Candidates, func(c *flotillav1.Candidate) Candidate {
			return Candidate{ID: c.Id, Name: c.Name, Chosen: c.Chosen, For: Each(c.For, same), Against: Each(c.Against, same)}
		}),
		Events: Each(x.Events, ToEvent),
		Parts:  Each(x.Parts, ToExplanation),
	}
}

// ToEvent converts an event of the config group.
func ToEvent(e *flotillav1.Event) Event {
	return Event{ID: e.Id, Time: e.Time, Kind: e.Kind, Subject: e.Subject, Name: e.Name, Reason: e.Reason, User: e.User, Operation: e.Operation, Decision: e.Decision}
}

// Each converts a list. The result is never nil, so that JSON has no null.
func Each[A, B any](list []A, convert func(A) B) []B {
	out := make([]B, 0, len(list))
	for _, a := range list {
		out = append(out, convert(a))
	}
	return out
}

// SubjectText names the subject of an event, a node with its name.
func SubjectText(e *flotillav1.Event) string {
	if e.Name == "" {
		return e.Subject
	}
	return e.Subject + " (" + e.Name + ")"
}
