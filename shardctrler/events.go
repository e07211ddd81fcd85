package shardctrler

import (
	"context"
	"log/slog"
	"strconv"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/keys/clears"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearwire"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// ListEvents returns the newest events with an ID above the given one.
func (c *Controller) ListEvents(ctx context.Context, r *flotillav1.ListEventsRequest) (*flotillav1.ListEventsResponse, error) {
	return readState(ctx, c, flotillav1.ClusterClient.ListEvents, r, func(s *topology.State) (*flotillav1.ListEventsResponse, error) {
		return &flotillav1.ListEventsResponse{Events: eventsAfter(s, topology.EventID(r.After), int(r.Limit))}, nil
	})
}

// LocalRecords returns the events and the settings in this node's replica of the config group, and the index that it has
// applied. They may be stale, because LocalRecords needs no quorum. The index is 0 if the node has no such replica.
func (c *Controller) LocalRecords() (events *flotillav1.ListEventsResponse, settings *flotillav1.ClusterSettings, applied uint64) {
	_, _, machine := c.parts()
	if machine == nil || !machine.State().Initialised() {
		return nil, nil, 0
	}
	s := machine.State()
	return &flotillav1.ListEventsResponse{Events: eventsAfter(s, 0, 0 /* limit */)}, settingsToWire(s), uint64(s.Applied)
}

// eventsAfter returns the newest events whose ID is higher than the given one, up to the limit unless that is 0.
func eventsAfter(s *topology.State, afterID topology.EventID, limit int) []*flotillav1.Event {
	if limit <= 0 {
		limit = len(s.Events)
	}
	names := s.Names()
	var out []*flotillav1.Event
	for _, e := range s.Events[max(0, len(s.Events)-limit):] {
		if e.ID > afterID {
			out = append(out, eventToWire(e, names))
		}
	}
	return out
}

func eventToWire(e topology.Event, names phrase.Names) *flotillav1.Event {
	audit := e.Audit()
	w := &flotillav1.Event{
		Id: uint64(e.ID), Time: topology.TimeText(e.Time), Kind: e.Kind, Subject: e.Subject, Name: names(storedtext.NodeOfSubject(e.Subject)),
		Reason: strings.ToValidUTF8(showReason(e, names), "?"), Operation: uint64(e.Operation), Decision: uint64(e.Decision),
		User: strings.ToValidUTF8(e.User, "?"), Host: strings.ToValidUTF8(audit.Host, "?"), ByPerson: audit.IsOrder || audit.Clear != nil,
	}
	if c := audit.Clear; c != nil {
		w.Time, w.Cleared = clears.TimeText(c.Before), clearwire.EncodeRange(c.Range)
		if c.Last > c.Before {
			w.LastRequest = clears.TimeText(c.Last)
		}
	}
	return w
}

// orderLog writes operators' commands (orders) to the node's log, as its replica of the config group applies them.
type orderLog struct {
	logger *slog.Logger
	// since is the time of the oldest order to log, in Unix milliseconds. A replica that starts applies older ones again.
	since int64
}

// orderLogSlack allows for the difference between the clocks of this node and of the config group.
const orderLogSlack = 2 * time.Second

func newOrderLog(logger *slog.Logger) *orderLog {
	return &orderLog{logger: logger, since: time.Now().Add(-orderLogSlack).UnixMilli()}
}

// write logs the orders that the state s has after an event. An order with several events gets one line.
func (l *orderLog) write(s *topology.State, after topology.EventID) {
	first := len(s.Events)
	for first > 0 && s.Events[first-1].ID > after {
		first--
	}
	var lastDecision topology.DecisionID
	for _, e := range s.Events[first:] {
		if !e.Audit().IsOrder || e.Time < l.since || (e.Decision != 0 && e.Decision == lastDecision) {
			continue
		}
		lastDecision = e.Decision
		w := eventToWire(e, s.Names())
		if storedtext.HasRules(e.Kind) {
			w.Reason = strconv.Quote(w.Reason) // Support bundles omit what is quoted.
		}
		l.logger.Info("an operator has given an order", "user", w.User, "host", w.Host, "kind", w.Kind, "subject", w.Subject,
			"detail", w.Reason, "at", w.Time, "event", w.Id)
	}
}
