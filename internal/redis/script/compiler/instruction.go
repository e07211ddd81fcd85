package compiler

import lua "github.com/yuin/gopher-lua"

// Instruction is one word of code. From its highest bit down, it has an opcode of 6 bits, and the operands A of 8 bits,
// C of 9 and B of 9. Bx is C and B together.
type Instruction uint32

const (
	// ConstantBit is set in the operand B or C if it is the index of a constant instead of a register.
	ConstantBit = 1 << 8

	aMax  = 1<<8 - 1
	bMax  = 1<<9 - 1
	bxMax = 1<<18 - 1
	// jumpMax is added to the distance of a jump, which gives Bx.
	jumpMax = bxMax / 2
)

func (i Instruction) Opcode() int { return int(i >> 26) }
func (i Instruction) A() int      { return int(i>>18) & aMax }
func (i Instruction) B() int      { return int(i) & bMax }
func (i Instruction) C() int      { return int(i>>9) & bMax }
func (i Instruction) Bx() int     { return int(i) & bxMax }

func encode(opcode, a, b, c int) uint32 { return encodeWide(opcode, a, c<<9|b) }

func encodeWide(opcode, a, bx int) uint32 { return uint32(opcode<<26 | a<<18 | bx) }

// needsNop reports whether the interpreter must not run an opcode itself; see the package's documentation.
func needsNop(opcode int) bool {
	switch opcode {
	case lua.OP_GETGLOBAL, lua.OP_SETGLOBAL, lua.OP_GETTABLE, lua.OP_SETTABLE, lua.OP_SELF,
		lua.OP_ADD, lua.OP_SUB, lua.OP_MUL, lua.OP_DIV, lua.OP_MOD, lua.OP_POW, lua.OP_UNM,
		lua.OP_LEN, lua.OP_CONCAT, lua.OP_EQ, lua.OP_LT, lua.OP_LE:
		return true
	}
	return false
}
