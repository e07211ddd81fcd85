package script

import (
	"reflect"
	"unsafe"

	lua "github.com/yuin/gopher-lua"
)

// This file accesses private fields of the gopher-lua interpreter through unsafe offsets. Limits, operators and error
// messages need them, and its API does not expose them. The layout is checked at startup, so an incompatible version panics.

// frame is a call frame. It mirrors the leading fields of gopher-lua's callFrame.
type frame struct {
	// Idx is the number of frames below this one.
	Idx    int
	Fn     *lua.LFunction
	Parent *frame
	// Pc is the index of the next instruction.
	Pc   int
	Base int
	// LocalBase is the index of the frame's register 0 in the registry.
	LocalBase int

	ReturnBase, NArgs int
	// NRet is the number of results that the caller expects.
	NRet int
	// TailCall counts the calls that tail calls have replaced in this frame.
	TailCall int
}

// registers mirrors the leading fields of gopher-lua's registry, which holds the registers of all frames.
type registers struct {
	array []lua.LValue
	top   int
}

// The offsets of private fields in gopher-lua's structs.
var (
	frameOffset        = offsetOf[lua.LState]("currentFrame", reflect.TypeFor[*frame]())
	registersOffset    = offsetOf[lua.LState]("reg", reflect.TypeFor[*registers]())
	upvaluesOffset     = offsetOf[lua.LState]("uvcache", nil)
	hasErrorFuncOffset = offsetOf[lua.LState]("hasErrorFunc", reflect.TypeFor[bool]())
	tableArrayOffset   = offsetOf[lua.LTable]("array", reflect.TypeFor[[]lua.LValue]())
	tableKeysOffset    = offsetOf[lua.LTable]("keys", reflect.TypeFor[[]lua.LValue]())
	upvalueNextOffset  = offsetOf[lua.Upvalue]("next", nil)
	upvalueIndexOffset = offsetOf[lua.Upvalue]("index", reflect.TypeFor[int]())
)

// offsetOf returns the offset of a field of T. It panics if the field is missing, or if want is not nil and does not
// match the field's layout.
func offsetOf[T any](name string, want reflect.Type) uintptr {
	f, ok := reflect.TypeFor[T]().FieldByName(name)
	hasOtherKind := ok && want != nil && f.Type.Kind() != want.Kind()
	if !ok || hasOtherKind {
		panic("script: gopher-lua has changed its field " + name)
	}
	if want != nil && want.Kind() == reflect.Pointer {
		checkLayout(f.Type.Elem(), want.Elem())
	}
	return f.Offset
}

// checkLayout panics unless our mirror struct matches the leading fields of gopher-lua's struct.
func checkLayout(original, mirror reflect.Type) {
	for i := range mirror.NumField() {
		a, b := original.Field(i), mirror.Field(i)
		if a.Name != b.Name || a.Offset != b.Offset || a.Type.Kind() != b.Type.Kind() {
			panic("script: gopher-lua has changed its field " + a.Name)
		}
	}
}

func field[F, T any](object *T, offset uintptr) *F {
	return (*F)(unsafe.Add(unsafe.Pointer(object), offset))
}

func frameOf(l *lua.LState) *frame         { return *field[*frame](l, frameOffset) }
func registersOf(l *lua.LState) *registers { return *field[*registers](l, registersOffset) }
func arrayOf(t *lua.LTable) []lua.LValue   { return *field[[]lua.LValue](t, tableArrayOffset) }
func keysOf(t *lua.LTable) []lua.LValue    { return *field[[]lua.LValue](t, tableKeysOffset) }

// closeUpvalues closes the open upvalues of the registers at or above index, which are about to be popped. An open
// upvalue points to a register, and closing it copies the value. gopher-lua lists them in ascending order.
func closeUpvalues(l *lua.LState, index int) {
	link := field[*lua.Upvalue](l, upvaluesOffset)
	for *link != nil && *field[int](*link, upvalueIndexOffset) < index {
		link = field[*lua.Upvalue](*link, upvalueNextOffset)
	}
	upvalue := *link
	*link = nil
	for upvalue != nil {
		next := *field[*lua.Upvalue](upvalue, upvalueNextOffset)
		upvalue.Close()
		upvalue = next
	}
}

// protect calls the function that is below the top nargs values on the stack, and catches its errors. After an error,
// and before the stack is unwound, it calls onError (which may be nil) and closes the upvalues of the failed frames.
//
// A plain PCall is not enough. After an error, gopher-lua closes the upvalues of all frames, including those that keep
// running, so that their closures no longer share variables with them.
func protect(l *lua.LState, nargs, nret int, onError func(err lua.LValue) lua.LValue) error {
	base := registersOf(l).top - nargs - 1
	// While hasErrorFunc is set, gopher-lua leaves upvalues open after an error. PCall changes it, so restore it.
	hasErrorFunc := field[bool](l, hasErrorFuncOffset)
	hadErrorFunc := *hasErrorFunc
	defer func() { *hasErrorFunc = hadErrorFunc }()
	return l.PCall(nargs, nret, l.NewFunction(func(l *lua.LState) int {
		err := l.Get(1)
		if onError != nil {
			err = onError(err)
		}
		closeUpvalues(l, base)
		l.Push(err)
		return 1
	}))
}
