package machine

import (
	"errors"
	"fmt"
	"go/types"
	"maps"
	"reflect"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/raft"
)

// kindSet is a set of what entries can have: kinds of commands and of operations, fields, and values of enumerations.
type kindSet map[string]bool

// neverPinned lists what no entry with an effect can have.
var neverPinned = kindSet{
	"field Span.Reverse":       true, // It is not encoded.
	"field Decision.DecidedAt": true, // Nor is this.
	"field Record.Version":     true, // Insert does not encode it.
	"field Close.DryRun":       true, // recordClosedGroups has it, but it changes nothing.
	"machine.Verdict 0":        true, // Only answers have it.
}

// noteCommand adds what a command has, if it was applied successfully. An operation counts only if its result shows that.
func (s kindSet) noteCommand(encoded []byte, a *Answer) {
	c, err := DecodeCommand(encoded, nil)
	if err != nil || a.Refused != CodeOK || a.Replayed {
		return
	}
	s[fmt.Sprint("command ", encoded[1])] = true
	s.noteValue(reflect.ValueOf(c))
	switch c := c.(type) {
	case *Write:
		for i := 0; a.Compared && i < len(a.Results); i++ {
			var e encoder
			c.Ops[i].encode(&e)
			s.noteOperation("operation", e.b[0], a.Results[i].Status)
		}
	case *Frame:
		answers := a.Results[0].Value
		for _, command := range frame.Commands(c.Commands) {
			var results []byte
			var first frame.Result
			results, answers, _ = frame.CutAnswer(answers)
			if _, ran := first.Cut(results); ran {
				s.noteOperation("operation of a frame", command.Body[0], Status(first.Status))
			}
		}
	case *MoveEntry:
		for _, item := range c.Items {
			s[fmt.Sprintf("item %q", item.Kind)] = true
		}
	}
}

func (s kindSet) noteOperation(what string, kind byte, status Status) {
	if status == 0 {
		s[fmt.Sprint(what, " ", kind)] = true
	}
}

// noteValue adds the exported fields in v that are set, and the values of its enumerations.
func (s kindSet) noteValue(v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer:
		s.noteValue(v.Elem())
	case reflect.Uint8:
		s[fmt.Sprint(v.Type(), " ", v.Uint())] = true
	case reflect.Slice:
		for i := 0; i < v.Len() && v.Type() != reflect.TypeFor[[]byte](); i++ {
			s.noteValue(v.Index(i))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if field := v.Type().Field(i); field.IsExported() {
				if !v.Field(i).IsZero() {
					s["field "+v.Type().Name()+"."+field.Name] = true
				}
				s.noteValue(v.Field(i))
			}
		}
	}
}

// allKinds returns what the entries of this build can have. It asks the decoders, the target of a move and the source
// code, so that it needs no edit for something new.
func allKinds(t *testing.T) kindSet {
	s := make(kindSet)
	scope := loadSource(t).pkg.Scope()
	target := startMove(t, epoch).target
	batch := target.replica.NewBatch()
	defer batch.Close()
	for kind := range 256 {
		encoded := append([]byte{byte(kind)}, make([]byte, 64)...)
		if c, err := DecodeCommand(append([]byte{commandVersion}, encoded...), nil); !errors.Is(err, raft.ErrNewerVersion) {
			s[fmt.Sprint("command ", kind)] = true
			s.noteType(reflect.TypeOf(c), scope)
		}
		d := decoder{b: encoded}
		if decodeOp(&d); d.err == nil {
			s[fmt.Sprint("operation ", kind)] = true
		}
		if _, ok := new(frame.Op).Cut(encoded); ok {
			s[fmt.Sprint("operation of a frame ", kind)] = true
		}
		err := target.machine.importItem(batch, target.machine.shards[movedShard], &MoveItem{Kind: byte(kind)})
		if !errors.Is(err, errUnknownItem) {
			s[fmt.Sprintf("item %q", byte(kind))] = true
		}
	}
	return s
}

// noteType adds all that noteValue can add for a value of the given type.
func (s kindSet) noteType(typ reflect.Type, scope *types.Scope) {
	switch typ.Kind() {
	case reflect.Pointer, reflect.Slice:
		s.noteType(typ.Elem(), scope)
	case reflect.Uint8:
		if typ == reflect.TypeFor[opKind]() || typ == reflect.TypeFor[MoveKind]() {
			return // The decoders know these.
		}
		for _, name := range scope.Names() {
			if c, ok := scope.Lookup(name).(*types.Const); ok && c.Type().String() == typ.String() {
				s[fmt.Sprint(typ, " ", c.Val())] = true
			}
		}
	case reflect.Struct:
		for i := range typ.NumField() {
			if field := typ.Field(i); field.IsExported() {
				s["field "+typ.Name()+"."+field.Name] = true
				s.noteType(field.Type, scope)
			}
		}
	}
}

// checkAllPinned fails for each thing that an entry can have, but that no history has applied.
func checkAllPinned(t *testing.T, applied kindSet) {
	for _, kind := range slices.Sorted(maps.Keys(allKinds(t))) {
		if !applied[kind] && !neverPinned[kind] {
			t.Errorf("no history applies %s successfully, so it could change unnoticed: add a history, in which it changes the store while no time passes", kind)
		}
	}
}
