package script

import lua "github.com/yuin/gopher-lua"

// failWrongType records Lua's error for an operand of the wrong type.
func (w *hook) failWrongType(f *frame, operation string, operand int, v lua.LValue) {
	name := ""
	if operand&constantBit == 0 {
		if kind, variable := nameOf(f, operand, f.Pc-1); kind != "" {
			name = kind + " '" + variable + "' "
		}
	}
	value := "a " + v.Type().String() + " value"
	if name != "" {
		value = "(" + value + ")"
	}
	w.fault = "attempt to " + operation + " " + name + value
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
		code := p.Code[pc]
		a := operandA(code)
		if opcode(code) == lua.OP_SELF && (a == register || a+1 == register) {
			return "method", keyName(p, operandC(code))
		}
		if a != register {
			continue
		}
		switch opcode(code) {
		case lua.OP_GETGLOBAL:
			return "global", constantName(p, int(code&0x3ffff))
		case lua.OP_GETTABLE, lua.OP_GETTABLEKS:
			return "field", keyName(p, operandC(code))
		case lua.OP_GETUPVAL:
			if b := operandB(code); b < len(p.DbgUpvalues) {
				return "upvalue", p.DbgUpvalues[b]
			}
		case lua.OP_MOVE, lua.OP_MOVEN:
			if b := operandB(code); b < a {
				return nameOf(f, b, pc)
			}
		case lua.OP_EQ, lua.OP_LT, lua.OP_LE, lua.OP_JMP, lua.OP_TEST, lua.OP_SETTABLE, lua.OP_SETTABLEKS, lua.OP_SETGLOBAL,
			lua.OP_SETUPVAL, lua.OP_RETURN, lua.OP_SETLIST, lua.OP_CLOSE, lua.OP_NOP:
			// These instructions do not write to register A.
			continue
		}
		return "", ""
	}
	return "", ""
}

// localName returns the name of the local variable that a register holds at instruction pc, or "".
func localName(p *lua.FunctionProto, register, pc int) string {
	for _, v := range p.DbgLocals {
		if v.StartPc <= pc && pc <= v.EndPc {
			if register == 0 {
				return v.Name
			}
			register--
		}
	}
	return ""
}

func keyName(p *lua.FunctionProto, operand int) string {
	if operand&constantBit == 0 {
		return "?"
	}
	return constantName(p, operand&^constantBit)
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
	code := caller.Fn.Proto.Code[caller.Pc-1]
	switch opcode(code) {
	case lua.OP_CALL, lua.OP_TAILCALL, lua.OP_TFORLOOP:
		kind, name = nameOf(caller, operandA(code), caller.Pc-1)
		if kind != "" {
			return kind, name
		}
	}
	return "", "?"
}
