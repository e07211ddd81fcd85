package client

import (
	"context"
	"strconv"
	"strings"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

const tracerName = "github.com/flotilla-kv/flotilla/client"

// trace runs a call in a span. If the span is recorded, the response includes the node's timings, which become child
// spans. So nodes need no collector, and clock skew does not matter.
func (c *Client) trace(ctx context.Context, p *pendingCall) (r *flotillav1.Response, err error) {
	q := p.call.Request
	ctx, span := c.startSpan(ctx, nameOf(q))
	defer func() { endSpan(span, err) }()
	if !span.IsRecording() {
		return c.call(ctx, p)
	}
	q.Times = true
	began := time.Now()
	r, err = c.call(ctx, p)
	for _, s := range p.call.Steps {
		c.traceNode(c.tracePhase(ctx, s.Name, s.Sent, s.Answered), s.Sent, s.Answered, s.Times)
	}
	if err != nil {
		return r, err
	}
	if len(p.call.Steps) == 0 {
		c.traceNode(ctx, began, time.Now(), r)
	}
	return r, nil
}

func (c *Client) startSpan(ctx context.Context, name string) (context.Context, trace.Span) {
	return c.options.Tracer.Tracer(tracerName).Start(ctx, name, trace.WithSpanKind(trace.SpanKindClient), trace.WithAttributes(
		attribute.String("db.system.name", "flotilla"), attribute.String("db.operation.name", name), attribute.String("db.namespace", strconv.Itoa(c.database))))
}

func endSpan(span trace.Span, err error) {
	if err != nil {
		span.RecordError(err)
		span.SetStatus(codes.Error, err.Error())
	}
	span.End()
}

// tracePhase records a child span for a completed phase.
func (c *Client) tracePhase(ctx context.Context, name string, start, end time.Time, attributes ...attribute.KeyValue) context.Context {
	ctx, span := c.options.Tracer.Tracer(tracerName).Start(ctx, name, trace.WithTimestamp(start), trace.WithAttributes(attributes...))
	span.End(trace.WithTimestamp(end))
	return ctx
}

// traceNode records the spans for a node's work on a request that was sent at sentAt and answered at answeredAt. It
// assumes equal network latency in both directions.
func (c *Client) traceNode(ctx context.Context, sentAt, answeredAt time.Time, r *flotillav1.Response) {
	if r.GetNode() == 0 {
		// The response has no timings.
		return
	}
	micros := func(n uint64) time.Duration { return time.Duration(n) * time.Microsecond }
	nodeTime := min(micros(r.GetSpentUs()), answeredAt.Sub(sentAt))
	logTime := min(micros(r.GetLogUs()), nodeTime)
	applyTime := min(micros(r.GetApplyUs()), logTime)
	nodeEnd := answeredAt.Add(-(answeredAt.Sub(sentAt) - nodeTime) / 2)

	ctx = c.tracePhase(ctx, "node", nodeEnd.Add(-nodeTime), nodeEnd, attribute.Int64("flotilla.node", int64(r.GetNode())), attribute.Int64("flotilla.group", int64(r.GetGroup())))
	if logTime > 0 {
		c.tracePhase(ctx, "log", nodeEnd.Add(-logTime), nodeEnd.Add(-applyTime))
		c.tracePhase(ctx, "apply", nodeEnd.Add(-applyTime), nodeEnd)
	}
}

// nameOf names a request by its operation, such as "PUT" or "ZADD". A request with conditions, or without exactly one
// operation, is a "TXN" unless it asks for an outcome.
func nameOf(q *flotillav1.Request) string {
	if q.GetOutcome() != nil {
		return "OUTCOME"
	}
	if len(q.GetOps()) != 1 || len(q.GetOtherwise())+len(q.GetCompares()) > 0 {
		return "TXN"
	}
	op := q.GetOps()[0]
	if args := op.GetRun().GetArgs(); len(args) > 0 && len(args[0]) <= commandNameBytesMax {
		return strings.ToUpper(strings.ToValidUTF8(string(args[0]), "?"))
	}
	m := op.ProtoReflect()
	if kind := m.WhichOneof(m.Descriptor().Oneofs().Get(0)); kind != nil {
		return strings.ToUpper(string(kind.Name()))
	}
	return "UNKNOWN"
}

// commandNameBytesMax is the length of the longest Redis command name that is used as a span name.
const commandNameBytesMax = 32
