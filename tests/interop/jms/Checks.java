// Runs JMS checks: the public methods of the named classes, or single ones named as CLASS.METHOD.

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Arrays;
import java.util.Comparator;

final class Checks {
    private Checks() { }

    public static void main(String[] args) throws ReflectiveOperationException {
        int passed = 0;
        int failed = 0;
        for (String arg : args) {
            Method[] methods = Class.forName(arg.split("\\.")[0]).getDeclaredMethods();
            Arrays.sort(methods, Comparator.comparing(Method::getName));
            for (Method method : methods) {
                String name = method.getDeclaringClass().getName() + "." + method.getName();
                if (!Modifier.isPublic(method.getModifiers()) || arg.contains(".") && !arg.equals(name)) {
                    continue;
                }
                System.err.println("running " + name);
                try {
                    method.invoke(null);
                    passed++;
                } catch (InvocationTargetException e) {
                    e.getCause().printStackTrace();
                    failed++;
                }
            }
        }
        System.out.println(passed + " passed, " + failed + " failed");
        System.exit(passed > 0 && failed == 0 ? 0 : 1);
    }
}
