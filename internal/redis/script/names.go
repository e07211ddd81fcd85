package script

import (
	lua "github.com/yuin/gopher-lua"

	"github.com/flotilla-kv/flotilla/internal/redis/script/compiler"
)

// This file recovers variable names from bytecode, for errors such as "attempt to index local 'x' (a nil value)".

// unnamed is passed as the operand for a value that is in no register. Like a constant, it gets no name in errors.
const unnamed = compiler.ConstantBit

// failWrongType raises Lua's error for an operand of the wrong type.
func (w *hook) failWrongType(operation string, operand int, v lua.LValue) {
	value := "a " + v.Type().String() + " value"
	if operand&compiler.ConstantBit == 0 {
		f := frameOf(w.state)
		if kind, name := nameOf(f, operand, f.Pc-1); kind != "" {
			value = kind + " '" + name + "' (" + value + ")"
		}
	}
	w.fail("attempt to " + operation + " " + value)
}

// nameOf returns the source-level name of the value that a register holds before instruction pc. kind is "local",
// "global", "field", "method" or "upvalue", or "" if the name is unknown.
func nameOf(f *frame, register, pc int) (kind, name string) {
	p := f.Fn.Proto
	if name := localName(p, register, pc); name != "" {
		return "local", name
	}
	// Search backwards for the instruction that set the register.
	for pc--; pc >= 0; pc-- {
		code := compiler.Instruction(p.Code[pc])
		if code.A() != register {
			continue
		}
		switch code.Opcode() {
		case lua.OP_SELF:
			return "method", keyName(p, code.C())
		case lua.OP_GETGLOBAL:
			return "global", constantName(p, code.Bx())
		case lua.OP_GETTABLE:
			return "field", keyName(p, code.C())
		case lua.OP_GETUPVAL:
			return "upvalue", p.DbgUpvalues[code.B()]
		case lua.OP_MOVE:
			if code.B() < register {
				return nameOf(f, code.B(), pc)
			}
		case lua.OP_EQ, lua.OP_LT, lua.OP_LE, lua.OP_JMP, lua.OP_NOP:
			// The operand A of these instructions is no register.
			continue
		}
		return "", ""
	}
	return "", ""
}

// localName returns the name of the local variable that a register holds at instruction pc, or "".
func localName(p *lua.FunctionProto, register, pc int) string {
	for _, v := range p.DbgLocals {
		if v.StartPc <= pc && pc < v.EndPc {
			if register == 0 {
				return v.Name
			}
			register--
		}
	}
	return ""
}

func keyName(p *lua.FunctionProto, operand int) string {
	if operand&compiler.ConstantBit == 0 {
		return "?"
	}
	return constantName(p, operand&^compiler.ConstantBit)
}

func constantName(p *lua.FunctionProto, i int) string {
	if i < len(p.Constants) {
		if s, ok := p.Constants[i].(lua.LString); ok {
			return string(s)
		}
	}
	return "?"
}

// calledAs returns the name by which the script has called the running library function.
func calledAs(l *lua.LState) (kind, name string) {
	f := frameOf(l)
	if f == nil || f.Parent == nil || f.Parent.Fn.IsG {
		return "", "?"
	}
	caller := f.Parent
	switch code := caller.instruction(); code.Opcode() {
	case lua.OP_CALL, lua.OP_TAILCALL, lua.OP_TFORLOOP:
		kind, name = nameOf(caller, code.A(), caller.Pc-1)
		if kind != "" {
			return kind, name
		}
	}
	return "", "?"
}
