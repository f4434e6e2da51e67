package harness;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import javassist.util.proxy.ProxyFactory;
import javassist.util.proxy.ProxyObject;
import org.objenesis.ObjenesisHelper;

/** Creates objects of Kafka's types that have only a few methods. All others throw NeedsInternals. */
final class StandIn {
    interface Answer {
        Object to(Object[] arguments) throws Exception;
    }

    private static final Map<Class<?>, Class<?>> SUBCLASSES = new ConcurrentHashMap<>();

    static <T> T of(Class<T> type, Map<String, Answer> methods) {
        // No constructor runs: it would need the rest of Kafka's broker.
        Object object = ObjenesisHelper.newInstance(SUBCLASSES.computeIfAbsent(type, StandIn::subclass));
        ((ProxyObject) object).setHandler((self, method, original, arguments) -> {
            if (method.getName().equals("toString")) {
                return type.getSimpleName();
            }
            Answer answer = methods.get(method.getName());
            if (answer == null) {
                throw new NeedsInternals(type.getSimpleName() + "." + method.getName());
            }
            return answer.to(arguments);
        });
        return type.cast(object);
    }

    private static Class<?> subclass(Class<?> type) {
        var factory = new ProxyFactory();
        if (type.isInterface()) {
            factory.setInterfaces(new Class<?>[] {type});
        } else {
            factory.setSuperclass(type);
        }
        // Scala has a method for each default argument.
        factory.setFilter(method ->
            method.getDeclaringClass() != Object.class && !method.getName().contains("$default$"));
        return factory.createClass();
    }
}
