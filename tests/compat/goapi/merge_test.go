package goapi

import (
	"go/constant"
	"go/token"
	"go/types"
	"strings"
)

// exportedPrefix is the prefix of the names in a merged package that programs can reach. Its capital letter makes apidiff
// treat them as exported.
const exportedPrefix = "EXPORTED·"

// merger copies an API into a single package, in which each name includes its directory, such as raft/peer.Options.
//
// apidiff compares one package at a time, and compares types from other packages only by name. So it would miss a
// field that an internal type has lost. It would also report a change if a type has moved and left an alias behind.
// Within one package, it compares all types by structure.
type merger struct {
	pkg *types.Package
	// currentName returns the current name of an internal type.
	currentName func(name string) string
	// copies maps defined types and type parameters to their copies.
	copies map[types.Type]types.Type
}

func merge(public []*types.Package, currentName func(string) string) *types.Package {
	m := &merger{pkg: types.NewPackage(module, "api"), currentName: currentName, copies: make(map[types.Type]types.Type)}
	for _, pkg := range public {
		name := exportedPrefix + "package " + strings.TrimPrefix(pkg.Path(), module)
		m.pkg.Scope().Insert(types.NewConst(token.NoPos, m.pkg, name, types.Typ[types.UntypedString], constant.MakeString(pkg.Name())))
		for _, name := range pkg.Scope().Names() {
			if token.IsExported(name) {
				m.declare(pkg.Scope().Lookup(name))
			}
		}
	}
	return m.pkg
}

func (m *merger) declare(o types.Object) {
	switch o := o.(type) {
	case *types.Const:
		m.pkg.Scope().Insert(types.NewConst(token.NoPos, m.pkg, m.name(o), m.copy(o.Type()), o.Val()))
	case *types.Var:
		m.pkg.Scope().Insert(types.NewVar(token.NoPos, m.pkg, m.name(o), m.copy(o.Type())))
	case *types.Func:
		m.pkg.Scope().Insert(types.NewFunc(token.NoPos, m.pkg, m.name(o), m.copySignature(nil, o.Signature())))
	case *types.TypeName:
		alias, ok := o.Type().(*types.Alias)
		if !ok {
			m.copy(o.Type())
			return
		}
		parameters := m.copyTypeParams(alias.TypeParams())
		aliasCopy := types.NewAlias(types.NewTypeName(token.NoPos, m.pkg, m.name(o), nil), m.copy(alias))
		aliasCopy.SetTypeParams(parameters)
		m.pkg.Scope().Insert(aliasCopy.Obj())
	}
}

func (m *merger) name(o types.Object) string {
	dir, inModule := strings.CutPrefix(o.Pkg().Path(), module)
	if !inModule || !o.Exported() {
		return dir + "." + o.Name()
	}
	return exportedPrefix + m.currentName(dir+"."+o.Name())
}

func (m *merger) copy(t types.Type) types.Type {
	t = types.Unalias(t)
	if copied := m.copies[t]; copied != nil {
		return copied
	}
	switch t := t.(type) {
	case *types.Named:
		return m.copyNamed(t)
	case *types.Pointer:
		return types.NewPointer(m.copy(t.Elem()))
	case *types.Slice:
		return types.NewSlice(m.copy(t.Elem()))
	case *types.Array:
		return types.NewArray(m.copy(t.Elem()), t.Len())
	case *types.Map:
		return types.NewMap(m.copy(t.Key()), m.copy(t.Elem()))
	case *types.Chan:
		return types.NewChan(t.Dir(), m.copy(t.Elem()))
	case *types.Signature:
		return m.copySignature(nil, t)
	case *types.Struct:
		return m.copyStruct(t)
	case *types.Interface:
		return m.copyInterface(nil, t)
	}
	return t
}

// copyNamed copies a named type of this module. It also copies generic types of other modules, because apidiff would
// otherwise ignore their type arguments, such as the message type of a gRPC stream.
func (m *merger) copyNamed(t *types.Named) types.Type {
	if t.Origin() != t {
		var args []types.Type
		for arg := range t.TypeArgs().Types() {
			args = append(args, m.copy(arg))
		}
		instance, _ := types.Instantiate(nil, m.copy(t.Origin()), args, false /* validate */) // cannot fail without validation
		return instance
	}
	pkg := t.Obj().Pkg()
	if pkg == nil {
		return t
	}
	if !strings.HasPrefix(pkg.Path(), module) && t.TypeParams().Len() == 0 {
		return t
	}
	copied := types.NewNamed(types.NewTypeName(token.NoPos, m.pkg, m.name(t.Obj()), nil), nil, nil)
	m.copies[t] = copied
	m.pkg.Scope().Insert(copied.Obj())
	copied.SetTypeParams(m.copyTypeParams(t.TypeParams()))
	if methods, ok := t.Underlying().(*types.Interface); ok {
		copied.SetUnderlying(m.copyInterface(copied, methods))
		return copied
	}
	copied.SetUnderlying(m.copy(t.Underlying()))
	for method := range t.Methods() {
		var receiver types.Type = copied
		if _, ok := types.Unalias(method.Signature().Recv().Type()).(*types.Pointer); ok {
			receiver = types.NewPointer(copied)
		}
		// Each method has its own names for the receiver's type parameters.
		for i := range method.Signature().RecvTypeParams().Len() {
			m.copies[method.Signature().RecvTypeParams().At(i)] = copied.TypeParams().At(i)
		}
		copied.AddMethod(m.copyMethod(receiver, method))
	}
	return copied
}

// copyStruct copies a struct. It replaces the types of unexported fields, which no program can reach, but preserves
// whether they are comparable.
func (m *merger) copyStruct(t *types.Struct) types.Type {
	var fields []*types.Var
	var tags []string
	for field := range t.Fields() {
		var copied types.Type
		switch {
		case field.Exported() || field.Embedded():
			copied = m.copy(field.Type())
		case types.Comparable(field.Type()):
			copied = types.Typ[types.Int]
		default:
			copied = types.NewSlice(types.Typ[types.Int])
		}
		tags = append(tags, t.Tag(len(fields)))
		fields = append(fields, types.NewField(token.NoPos, m.pkg, field.Name(), copied, field.Embedded()))
	}
	return types.NewStruct(fields, tags)
}

func (m *merger) copyInterface(receiver types.Type, t *types.Interface) types.Type {
	if !t.IsMethodSet() { // t is a type constraint
		return t
	}
	var methods []*types.Func
	for method := range t.Methods() {
		methods = append(methods, m.copyMethod(receiver, method))
	}
	return types.NewInterfaceType(methods, nil)
}

// copyMethod copies a method. Of an unexported method it keeps only the name, which decides whether its type implements an
// interface.
func (m *merger) copyMethod(receiver types.Type, f *types.Func) *types.Func {
	signature := f.Signature()
	if !f.Exported() {
		signature = types.NewSignatureType(nil, nil, nil, nil, nil, false /* variadic */)
	}
	return types.NewFunc(token.NoPos, m.pkg, f.Name(), m.copySignature(receiver, signature))
}

func (m *merger) copySignature(receiver types.Type, t *types.Signature) *types.Signature {
	var variable *types.Var
	if receiver != nil {
		variable = types.NewParam(token.NoPos, m.pkg, "", receiver)
	}
	parameters := m.copyTypeParams(t.TypeParams())
	return types.NewSignatureType(variable, nil, parameters, m.copyTuple(t.Params()), m.copyTuple(t.Results()), t.Variadic())
}

func (m *merger) copyTuple(t *types.Tuple) *types.Tuple {
	var variables []*types.Var
	for v := range t.Variables() {
		variables = append(variables, types.NewParam(token.NoPos, m.pkg, "", m.copy(v.Type())))
	}
	return types.NewTuple(variables...)
}

// copyTypeParams copies type parameters, and then their constraints, which may refer to them.
func (m *merger) copyTypeParams(list *types.TypeParamList) (copies []*types.TypeParam) {
	for p := range list.TypeParams() {
		copied := types.NewTypeParam(types.NewTypeName(token.NoPos, m.pkg, p.Obj().Name(), nil), nil)
		m.copies[p] = copied
		copies = append(copies, copied)
	}
	for i, copied := range copies {
		copied.SetConstraint(m.copy(list.At(i).Constraint()))
	}
	return copies
}
