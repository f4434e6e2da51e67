package harness;

import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.stream.Stream;
import javassist.CannotCompileException;
import javassist.ClassPool;
import javassist.CtClass;
import javassist.CtMethod;
import javassist.NotFoundException;
import javassist.bytecode.AccessFlag;
import javassist.expr.ExprEditor;
import javassist.expr.MethodCall;

/** Changes methods of a class with Javassist. In the code, $1 is the first argument, $$ all, and $_ the result. */
record ClassEditor(CtClass type) {
    private static final Set<CtClass> EDITED = new HashSet<>();

    static ClassEditor edit(String className) throws NotFoundException {
        CtClass type = ClassPool.getDefault().get(className);
        EDITED.add(type);
        return new ClassEditor(type);
    }

    /** Writes all classes that were edited so far. */
    static void writeAll(String directory) throws Exception {
        for (CtClass type : EDITED) {
            type.writeFile(directory);
            type.defrost();
        }
    }

    ClassEditor replace(String name, String code) throws Exception {
        for (CtMethod method : overloads(name)) {
            method.setBody("{" + code + "}");
        }
        return this;
    }

    ClassEditor disable(String... names) throws Exception {
        for (String name : names) {
            replace(name, "");
        }
        return this;
    }

    ClassEditor markInternal(String... names) throws Exception {
        for (String name : names) {
            replace(name, "throw new harness.NeedsInternals(\"" + type.getSimpleName() + "." + name + "\");");
        }
        return this;
    }

    ClassEditor before(String name, String code) throws Exception {
        for (CtMethod method : overloads(name)) {
            method.insertBefore(code);
        }
        return this;
    }

    ClassEditor after(String name, String code) throws Exception {
        for (CtMethod method : overloads(name)) {
            method.insertAfter(code);
        }
        return this;
    }

    ClassEditor afterConstructor(String code) throws Exception {
        type.getConstructors()[0].insertAfter(code);
        return this;
    }

    /** Replaces the calls that this class makes to CLASS.METHOD. */
    ClassEditor replaceCalls(String callee, String code) throws Exception {
        type.instrument(new ExprEditor() {
            @Override
            public void edit(MethodCall call) throws CannotCompileException {
                if (callee.equals(call.getClassName() + "." + call.getMethodName())) {
                    call.replace(code);
                }
            }
        });
        return this;
    }

    /** Fails for an unknown name, so that a new release of Kafka cannot silently lose a patch. */
    private List<CtMethod> overloads(String name) throws NotFoundException {
        List<CtMethod> methods = Stream.of(type.getDeclaredMethods(name))
            .filter(method -> (method.getMethodInfo().getAccessFlags() & AccessFlag.BRIDGE) == 0)
            .toList();
        if (methods.isEmpty()) {
            throw new NotFoundException(type.getName() + "." + name);
        }
        return methods;
    }
}
