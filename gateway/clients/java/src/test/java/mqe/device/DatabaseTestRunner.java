package mqe.device;

import javax.inject.Named;
import org.junit.runners.model.InitializationError;
import org.robolectric.RobolectricTestRunner;
import org.robolectric.RuntimeEnvironment;
import org.robolectric.android.internal.AndroidTestEnvironment;
import org.robolectric.internal.AndroidSandbox.TestEnvironmentSpec;
import org.robolectric.internal.ShadowProvider;
import org.robolectric.manifest.AndroidManifest;
import org.robolectric.pluginapi.Sdk;
import org.robolectric.pluginapi.TestEnvironmentLifecyclePlugin;
import org.robolectric.pluginapi.config.ConfigurationStrategy.Configuration;

/** Runs Android's classes without an Application, which would need AndroidX from outside Maven Central. */
public final class DatabaseTestRunner extends RobolectricTestRunner {
    public DatabaseTestRunner(Class<?> test) throws InitializationError {
        super(test, defaultInjector().bind(TestEnvironmentSpec.class, new TestEnvironmentSpec(Environment.class)).build());
    }

    /** Provides only the system's resources, which hold SQLite's default settings. */
    public static final class Environment extends AndroidTestEnvironment {
        public Environment(@Named("runtimeSdk") Sdk runtime, @Named("compileSdk") Sdk compile, ShadowProvider[] shadows,
                TestEnvironmentLifecyclePlugin[] plugins) {
            super(runtime, compile, shadows, plugins);
            RuntimeEnvironment.setAndroidFrameworkJarPath(runtime.getJarPath());
        }

        @Override
        public void setUpApplicationState(String name, Configuration configuration, AndroidManifest manifest) {
        }

        @Override
        public void tearDownApplication() {
        }

        @Override
        public void checkStateAfterTestFailure(Throwable failure) {
        }

        @Override
        public void resetState() {
        }
    }
}
