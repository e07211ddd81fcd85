package report

import flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"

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
	// Operation is the ID of the related operation or move, and Decision is the ID of the related decision. Each is 0
	// if there is none.
	Operation uint64 `json:"operation"`
	Decision  uint64 `json:"decision"`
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
	return Event{ID: e.Id, Time: e.Time, Kind: e.Kind, Subject: e.Subject, Name: e.Name, Reason: e.Reason, User: e.User, Operation: e.Operation, Decision: e.Decision}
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
