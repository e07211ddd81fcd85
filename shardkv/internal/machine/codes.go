package machine

// Code says why a command did nothing. Codes have the numbers of flotillav1.Code, so that an
// answer needs no translation. A test in shardkv compares them.
type Code int32

// The codes that applying a command can give.
const (
	CodeOK             Code = 0
	CodeMoved          Code = 2
	CodeBusy           Code = 3
	CodeSessionExpired Code = 5
	CodeInvalid        Code = 6
	CodeUnavailable    Code = 7
)

// OutcomeState says what became of a numbered write. The numbers are those of
// flotillav1.OutcomeState.
type OutcomeState int32

// What may have become of a numbered write.
const (
	// OutcomeNotAsked means that the command did not ask for an outcome.
	OutcomeNotAsked   OutcomeState = 0
	OutcomeApplied    OutcomeState = 1
	OutcomeExpired    OutcomeState = 2
	OutcomeNotApplied OutcomeState = 3
)

// Status says how an operation ended. The numbers are those of flotillav1.Result_Status.
type Status byte

// How an operation may end.
const (
	StatusDone            Status = 0
	StatusAbsent          Status = 1
	StatusConditionFailed Status = 2
	StatusNotAnInteger    Status = 3
	StatusOverflow        Status = 4
	StatusTooLarge        Status = 5
	StatusWrongType       Status = 6
)

// EventKind is the kind of a change. The numbers are those of flotillav1.WatchEvent_Kind.
type EventKind byte

// The kinds of changes.
const (
	EventPut    EventKind = 0
	EventDelete EventKind = 1
	// EventExpired means that the key was removed because it had expired.
	EventExpired EventKind = 2
	// EventClear means that a span of keys was cleared.
	EventClear EventKind = 3
)
