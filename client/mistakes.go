package client

import (
	"cmp"
	"fmt"
	"log/slog"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/base/clientzone"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// mistake describes a harmless argument that a call ignores, or that probably does not mean what its caller thinks. The
// call goes on, and the client logs a warning. An argument that could lose data is refused instead. The text has no keys or
// values, so there is a fixed number of mistakes.
type mistake string

const (
	nilOption     mistake = "an option is nil, and is ignored"
	patternPrefix mistake = "the prefix has a *, which stands only for itself: a prefix is not a pattern"
)

// isRepeated follows the name of an option.
const isRepeated = " is given twice with different values, and only the last one counts"

// mistakes lists the mistakes of a call.
type mistakes []mistake

func (ms *mistakes) addIf(isMade bool, m mistake) {
	if isMade {
		*ms = append(*ms, m)
	}
}

// mistakeLog warns once of each mistake in each kind of call.
type mistakeLog struct {
	// logger is nil if the program has set none. The warnings then go to slog.Default.
	logger *slog.Logger
	// reported is a set of callMistake.
	reported sync.Map
}

type callMistake struct {
	call    string
	mistake mistake
}

// warn logs those mistakes of a call that are new.
func (l *mistakeLog) warn(call string, ms ...mistake) {
	for _, m := range ms {
		if _, isKnown := l.reported.LoadOrStore(callMistake{call, m}, nil); !isKnown {
			cmp.Or(l.logger, slog.Default()).Warn("flotilla client: "+string(m), slog.String("call", call), slog.String("caller", callerOutside()))
		}
	}
}

func (l *mistakeLog) warnOfOp(call string, op *Op) {
	if op.mistakes != nil {
		l.warn(call, *op.mistakes...)
	}
}

func (l *mistakeLog) warnIf(isMade bool, call string, m mistake) {
	if isMade {
		l.warn(call, m)
	}
}

// warnOfOps logs the mistakes that were made when operations were built.
func (l *mistakeLog) warnOfOps(call string, ops []Op) {
	for i := range ops {
		l.warnOfOp(call, &ops[i])
	}
}

// callerOutside returns the file and line from which the program has called this package.
func callerOutside() string {
	ownPrefix := reflect.TypeFor[Client]().PkgPath() + "."
	var callers [16]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(1, callers[:])])
	for {
		frame, hasMore := frames.Next()
		if !strings.HasPrefix(frame.Function, ownPrefix) || !hasMore {
			return fmt.Sprintf("%s:%d", frame.File, frame.Line)
		}
	}
}

func isPattern(prefix string) bool { return strings.Contains(prefix, "*") }

// mistakes must be called before the defaults are set.
func (o *Options) mistakes() (ms mistakes) {
	_, usesGRPC := o.Dialer.(*GRPCDialer)
	dialsByItself := o.Dialer != nil && !usesGRPC
	ms.addIf(dialsByItself && o.Credentials != nil,
		"Options.Credentials is ignored for calls, because Options.Dialer is no *GRPCDialer: that Dialer must use TLS itself")
	ms.addIf(dialsByItself && o.Maps != nil && len(o.Servers) > 0,
		"Options.Servers is ignored, because Options.Dialer and Maps replace it")
	return ms
}

// mistakesIn returns the mistakes of options that name a part of the cluster.
func (o *Options) mistakesIn(m *shardmap.Map) (ms mistakes) {
	hasZone := slices.ContainsFunc(m.Nodes, func(n shardmap.Node) bool { return n.Zone == o.PreferZone })
	hasNode := slices.ContainsFunc(m.Nodes, func(n shardmap.Node) bool { return n.ID == o.PreferNode })
	ms.addIf(o.PreferZone != "" && !hasZone, "Options.PreferZone or "+clientzone.Env+" has no effect while no node is in that zone")
	ms.addIf(o.PreferNode != 0 && !hasNode, "Options.PreferNode has no effect while no node has that ID")
	return ms
}

const reversedPositions mistake = "the first position is behind the last one, so the range is empty"

var errReversedTrim = fmt.Errorf("%w: the first position is behind the last one, so all elements would be removed: use Delete for that", ErrInvalid)

// arePositionsReversed reports whether a range of a list or sorted set is empty, whatever the length is.
func arePositionsReversed(first, last int64) bool { return first > last && (first < 0) == (last < 0) }

// areIDsReversed reports whether a range of a stream ends in an earlier millisecond than it begins.
func areIDsReversed(first, last string) bool {
	timeOf := func(id string) (ms uint64, ok bool) {
		switch id {
		case "-":
			return 0, true
		case "+":
			return 1<<64 - 1, true
		}
		text, _, _ := strings.Cut(strings.TrimPrefix(id, "("), "-")
		ms, err := strconv.ParseUint(text, 10, 64)
		return ms, err == nil
	}
	firstMs, firstOK := timeOf(first)
	lastMs, lastOK := timeOf(last)
	return firstOK && lastOK && firstMs > lastMs
}
