package machine

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// spec is a reference model of a group's behavior. It uses plain maps, and has no store and no limits. Times are in
// milliseconds: 3_600_000 is the lifetime of a session, and the time steps back if it is more than 1000 ahead of a stamp.
type spec struct {
	level uint32
	// stamp is the stamp of the last entry.
	stamp int64
	time  int64
	// shards is nil until a Birth is applied.
	shards map[shardmap.ShardID]*specShard
	specTxns
}

type specShard struct {
	writes uint64
	// events has one event for each write.
	events   []Event
	keys     map[string]Record
	sessions map[SessionID]*specSession
	// endedBefore applies from level 2 on. Unknown sessions that were born before it count as ended.
	endedBefore int64
}

// specSession remembers all its answers.
type specSession struct {
	lowest  uint64
	answers map[uint64]*Answer
}

// apply applies one entry.
func (s *spec) apply(stamp int64, commands []Command) (answers []*Answer) {
	s.time, s.stamp = max(s.time, stamp), stamp
	if s.level >= 2 {
		s.moment = max(s.moment, s.time)
	}
	isAhead := s.level >= 2 && s.time > stamp+1000
	if isAhead {
		s.time = (s.time + expiryStep - 1) / expiryStep * expiryStep
	}
	s.expire()
	if isAhead {
		s.time = stamp
	}
	for _, c := range commands {
		answers = append(answers, s.command(c))
	}
	return answers
}

// expire removes the keys that had expired at the last multiple of expiryStep, in the order of their expiry. Each
// removal counts as a write.
func (s *spec) expire() {
	cutoff := s.time - s.time%expiryStep
	for _, id := range slices.Sorted(maps.Keys(s.shards)) {
		s.shards[id].expire(cutoff, s.locks(id))
	}
}

func (sh *specShard) expire(cutoff int64, locks map[string]bool) {
	var expiredKeys []string
	for key, r := range sh.keys {
		if r.Expires != 0 && r.Expires <= cutoff && !locks[key] {
			expiredKeys = append(expiredKeys, key)
		}
	}
	slices.SortFunc(expiredKeys, func(a, b string) int {
		return cmp.Or(cmp.Compare(sh.keys[a].Expires, sh.keys[b].Expires), cmp.Compare(a, b))
	})
	for _, key := range expiredKeys {
		sh.remove([]byte(key), EventExpired)
	}
}

func (s *spec) command(c Command) *Answer {
	switch c := c.(type) {
	case *Birth:
		if s.shards == nil {
			s.shards = make(map[shardmap.ShardID]*specShard)
			for _, shard := range c.Shards {
				s.shards[shard] = &specShard{keys: make(map[string]Record), sessions: make(map[SessionID]*specSession)}
			}
		}
	case *Write:
		return s.write(c)
	case *Outcome:
		return s.outcome(c)
	case *RaiseLevel:
		if s.level < 2 {
			s.endSessions(s.time)
			for _, sh := range s.shards {
				sh.endedBefore = max(sh.endedBefore, s.time-3_600_000+1)
			}
		}
		s.level = max(s.level, c.Level)
		s.moment = max(s.moment, s.time)
	case *EndSessions:
		if s.level < 2 {
			return Refuse(CodeInvalid, "")
		}
		s.endSessions(c.Cutoff)
	case *Prepare, *Decide, *Resolve, *AskVerdict, *Forget:
		return s.txn(c)
	}
	return new(Answer)
}

// endSessions removes the sessions that have expired at the given time.
func (s *spec) endSessions(time int64) {
	for shard, sh := range s.shards {
		byAge := func(a, b SessionID) int {
			return cmp.Or(cmp.Compare(a.Birth, b.Birth), cmp.Compare(a.Client, b.Client))
		}
		for _, id := range slices.SortedFunc(maps.Keys(sh.sessions), byAge) {
			if id.Birth+3_600_000 > time {
				break // All remaining sessions are younger.
			}
			if s.hasIntent(shard, id) {
				continue
			}
			delete(sh.sessions, id)
			sh.endedBefore = max(sh.endedBefore, id.Birth+1)
		}
	}
}

// shard returns a shard, or the refusal if the group does not serve it.
func (s *spec) shard(id shardmap.ShardID) (*specShard, *Answer) {
	switch sh := s.shards[id]; {
	case s.shards == nil:
		return nil, Refuse(CodeUnavailable, "")
	case sh == nil:
		return nil, &Answer{Refused: CodeMoved, Shard: id}
	default:
		return sh, nil
	}
}

// session returns the session of a number and its recorded answer, or the refusal.
func (s *spec) session(sh *specShard, id SessionID, seq uint64) (session *specSession, recorded, refusal *Answer) {
	hour, minute := int64(3_600_000), int64(60_000)
	session = sh.sessions[id]
	switch {
	case s.level < 2 && (s.time >= id.Birth+hour || id.Birth > s.time+minute),
		s.level >= 2 && session == nil && (id.Birth < sh.endedBefore || id.Birth > max(s.stamp, sh.endedBefore)+24*hour):
		return nil, nil, Refuse(CodeSessionExpired, "")
	}
	if session == nil {
		session = &specSession{answers: make(map[uint64]*Answer)}
		sh.sessions[id] = session
	}
	if seq < session.lowest {
		return nil, nil, Refuse(CodeInvalid, "")
	}
	return session, session.answers[seq], nil
}

func (s *spec) write(w *Write) *Answer {
	sh, refusal := s.shard(w.Shard)
	if refusal != nil {
		return refusal
	}
	if s.touchesLock(TxnPart{Shard: w.Shard, Compares: w.Compares, Ops: w.Ops, Otherwise: w.Otherwise}) && !sh.wasAnswered(w.Session) {
		return &Answer{Refused: CodeBusy, Locked: true}
	}
	for _, o := range slices.Concat(w.Ops, w.Otherwise) {
		if s.level >= 2 && s.time > s.stamp+1000 && o.ExpireAt > s.stamp && o.ExpireAt <= s.time && !sh.wasAnswered(w.Session) {
			// This entry has raised the level, and only the next one sets the time back.
			return Refuse(CodeBusy, "")
		}
	}
	if w.Session.Seq == 0 {
		return s.runBranch(sh, w)
	}
	session, recorded, refusal := s.session(sh, w.Session.ID, w.Session.Seq)
	switch {
	case refusal != nil:
		return refusal
	case recorded != nil && recorded.Outcome == OutcomeNotApplied:
		return &Answer{Refused: CodeInvalid, Replayed: true}
	case recorded != nil:
		replay := *recorded
		replay.Replayed = true
		return &replay
	}
	a := s.runBranch(sh, w)
	session.lowest = max(session.lowest, min(w.Session.Lowest, w.Session.Seq))
	session.answers[w.Session.Seq] = a
	return a
}

func (s *spec) outcome(c *Outcome) *Answer {
	sh, refusal := s.shard(c.Shard)
	if refusal != nil {
		return refusal
	}
	isTooOld := s.level < 2 && s.time >= c.ID.Birth+3_600_000
	hasSessionEnded := s.level >= 2 && sh.sessions[c.ID] == nil && c.ID.Birth < sh.endedBefore
	if isTooOld || hasSessionEnded {
		return &Answer{Outcome: OutcomeExpired}
	}
	session, recorded, refusal := s.session(sh, c.ID, c.Seq)
	switch {
	case refusal != nil:
		return refusal
	case recorded != nil && recorded.Outcome == OutcomeNotApplied:
		return recorded
	case recorded != nil:
		replay := *recorded
		replay.Outcome = OutcomeApplied
		return &replay
	}
	session.lowest = max(session.lowest, min(c.Lowest, c.Seq))
	session.answers[c.Seq] = &Answer{Outcome: OutcomeNotApplied}
	return session.answers[c.Seq]
}

// lookup returns a key's record, and whether the key exists at the group's time.
func (s *spec) lookup(sh *specShard, key []byte) (Record, bool) {
	r, ok := sh.keys[string(key)]
	hasExpired := r.Expires != 0 && r.Expires <= s.time
	if !ok || hasExpired {
		return Record{}, false
	}
	return r, true
}

func (s *spec) runBranch(sh *specShard, w *Write) *Answer {
	ops := w.Ops
	compared := s.compare(sh, w.Compares)
	if !compared {
		ops = w.Otherwise
	}
	return &Answer{Compared: compared, Results: s.run(sh, ops)}
}

func (s *spec) run(sh *specShard, ops []Op) (results []Result) {
	for i := range ops {
		results = append(results, s.op(sh, &ops[i]))
	}
	return results
}

func (s *spec) compare(sh *specShard, compares []Compare) bool {
	compared := true
	for _, c := range compares {
		r, exists := s.lookup(sh, c.Key)
		var holds bool
		switch c.Target {
		case compareExists:
			holds = exists
		case compareAbsent:
			holds = !exists
		case compareVersion:
			holds = r.Version == c.Version
		case compareValue:
			holds = exists && string(r.Value) == string(c.Value)
		case compareContent:
			holds = exists && bytes.Equal(r.contentDigest(), c.Value)
		}
		compared = compared && holds
	}
	return compared
}

// write stores a string, and returns its new version.
func (sh *specShard) write(key, value []byte, expires int64) uint64 {
	return sh.store(key, Record{Value: value, Expires: expires})
}

func (sh *specShard) store(key []byte, r Record) uint64 {
	r.Type, r.Value = r.Type&^typeLarge, r.Text()
	r.Version = sh.addEvent(Event{Kind: EventPut, Key: key, Value: r.Value, Expires: r.Expires, Type: r.Type})
	sh.keys[string(key)] = r
	return r.Version
}

func (sh *specShard) remove(key []byte, kind EventKind) uint64 {
	delete(sh.keys, string(key))
	return sh.addEvent(Event{Kind: kind, Key: key})
}

// addEvent counts a write and adds its event.
func (sh *specShard) addEvent(e Event) uint64 {
	sh.writes++
	e.Version = sh.writes
	sh.events = append(sh.events, e)
	return sh.writes
}

// expiry returns when the key of a put or expire operation would expire if the operation were applied now.
func (s *spec) expiry(o *Op) int64 {
	switch {
	case o.ExpireAt != 0:
		return o.ExpireAt
	case o.TTL != 0:
		return max(1, s.time+o.TTL)
	}
	return 0
}

func (s *spec) op(sh *specShard, o *Op) Result {
	// Clients do not see pages, and pages have no versions of their own.
	if keyname.IsHidden(o.Key) {
		return Result{Version: sh.writes + 1}
	}
	r, exists := s.lookup(sh, o.Key)
	switch o.Kind {
	case OpGet:
		if !exists {
			return Result{Status: StatusAbsent}
		}
		if o.NoValue {
			return Result{Existed: true, Version: r.Version, Expires: r.Expires, Number: int64(len(r.Value))}
		}
		return Result{Existed: true, Version: r.Version, Expires: r.Expires, Value: r.Value}
	case OpPut:
		return s.put(sh, o, r, exists)
	case OpDelete:
		switch {
		case !exists:
			return Result{Status: StatusAbsent}
		case o.Version != 0 && o.Version != r.Version:
			return Result{Status: StatusConditionFailed, Existed: true, Version: r.Version, Value: r.Value}
		case o.ReturnPrevious:
			return Result{Existed: true, Version: sh.remove(o.Key, EventDelete), Value: r.Value}
		}
		return Result{Existed: true, Version: sh.remove(o.Key, EventDelete)}
	case OpAppend:
		value := slices.Concat(r.Value, o.Value)
		return Result{Existed: exists, Version: sh.write(o.Key, value, r.Expires), Number: int64(len(value)), Expires: r.Expires}
	case OpIncr:
		return s.incr(sh, o, r, exists)
	case OpExpire:
		expires := s.expiry(o)
		switch {
		case !exists:
			return Result{Status: StatusAbsent}
		case o.ExpireIf&IfNone != 0 && r.Expires != 0, o.ExpireIf&IfAny != 0 && r.Expires == 0,
			o.ExpireIf&IfLater != 0 && expiryOrder(expires) <= expiryOrder(r.Expires), o.ExpireIf&IfSooner != 0 && expiryOrder(expires) >= expiryOrder(r.Expires):
			return Result{Status: StatusConditionFailed, Existed: true, Version: r.Version, Expires: r.Expires}
		case expires == r.Expires:
			return Result{Existed: true, Version: r.Version, Expires: expires}
		case expires != 0 && expires <= s.time:
			return Result{Existed: true, Version: sh.remove(o.Key, EventDelete)}
		}
		return Result{Existed: true, Version: sh.store(o.Key, Record{Type: r.Type, Value: r.Value, Expires: expires}), Expires: expires}
	case OpScan:
		return s.scan(sh, o.Span)
	default:
		for key := range sh.keys {
			if o.Span.containsKey(key) {
				delete(sh.keys, key)
			}
		}
		var span encoder
		o.Span.encode(&span)
		return Result{Version: sh.addEvent(Event{Kind: EventClear, Value: span.b})}
	}
}

// expiryOrder maps an expiry to a sort key. An expiry of 0 means never, so it sorts last.
func expiryOrder(expires int64) int64 {
	if expires == 0 {
		return math.MaxInt64
	}
	return expires
}

func (s *spec) put(sh *specShard, o *Op, r Record, exists bool) Result {
	conditionHolds := map[Condition]bool{
		putAlways:    true,
		putIfAbsent:  !exists,
		putIfPresent: exists,
		putIfVersion: r.Version == o.Version,
		putIfValue:   exists && string(r.Value) == string(o.Expected),
	}[o.Condition]
	if !conditionHolds {
		res := Result{Status: StatusConditionFailed, Existed: exists, Version: r.Version, Expires: r.Expires}
		if o.ReturnPrevious || o.Condition == putIfVersion || o.Condition == putIfValue {
			res.Value = r.Value
		}
		return res
	}
	expires := s.expiry(o)
	if o.KeepTTL && exists {
		expires = r.Expires
	}
	res := Result{Expires: expires, Version: sh.store(o.Key, Record{Type: o.Type, Value: o.Value, Expires: expires})}
	if o.Condition == putAlways && !o.KeepTTL && !o.ReturnPrevious {
		return res // A plain put does not read the old value.
	}
	res.Existed = exists
	if o.ReturnPrevious {
		res.Value = r.Value
	}
	return res
}

func (s *spec) incr(sh *specShard, o *Op, r Record, exists bool) Result {
	n := int64(0)
	if exists {
		var err error
		n, err = strconv.ParseInt(string(r.Value), 10, 64)
		if err != nil || fmt.Sprint(n) != string(r.Value) {
			return Result{Status: StatusNotAnInteger, Existed: true, Version: r.Version}
		}
	}
	sum := n + o.Delta
	if (sum > n) != (o.Delta > 0) && o.Delta != 0 {
		return Result{Status: StatusOverflow, Existed: exists, Version: r.Version}
	}
	return Result{Existed: exists, Number: sum, Expires: r.Expires, Version: sh.write(o.Key, []byte(fmt.Sprint(sum)), r.Expires)}
}

func (s Span) containsKey(key string) bool {
	return key >= string(s.Start) && (len(s.End) == 0 || key < string(s.End)) && strings.HasPrefix(key, string(s.Prefix))
}

func (s *spec) scan(sh *specShard, span Span) (res Result) {
	var keys []string
	for key := range sh.keys {
		if _, exists := s.lookup(sh, []byte(key)); exists && span.containsKey(key) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	limit := uint64(math.MaxUint64)
	if span.Limit != 0 {
		limit = span.Limit
	}
	for _, key := range keys {
		if res.Count == limit {
			res.Next = []byte(key)
			break
		}
		res.Count++
		r := sh.keys[key]
		if span.KeysOnly {
			r.Value = nil
		}
		if !span.CountOnly {
			res.Pairs = append(res.Pairs, Pair{Key: []byte(key), Record: r})
		}
	}
	return res
}

// show formats an answer for comparison, without the text of a refusal.
func show(a *Answer) string {
	if a == nil {
		return "no answer"
	}
	var s strings.Builder
	fmt.Fprintf(&s, "refused=%v compared=%v outcome=%v replayed=%v", a.Refused, a.Compared, a.Outcome, a.Replayed)
	if a.Verdict != VerdictNone || a.Locked || a.Shard != 0 {
		fmt.Fprintf(&s, " verdict=%v locked=%v shard=%v", a.Verdict, a.Locked, a.Shard)
	}
	for _, r := range a.Results {
		fmt.Fprintf(&s, "\n    %v existed=%v value=%q version=%d number=%d expires=%d count=%d next=%q",
			flotillav1.Result_Status(r.Status), r.Existed, r.Value, r.Version, r.Number, r.Expires, r.Count, r.Next)
		for _, p := range r.Pairs {
			fmt.Fprintf(&s, " %q=%q@%d/%d", p.Key, p.Value, p.Version, p.Expires)
		}
	}
	return s.String()
}
