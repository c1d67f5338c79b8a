"""The Django database backend.

Example:
    DATABASES = {
        "default": {
            "ENGINE": "ringlite.django",
            "HOST": "host1:9001,host2:9001,host3:9001",
            "NAME": "shop",
            "USER": "web",
            "PASSWORD": "secret",
            "OPTIONS": {"tls_ca": "ca.pem"},
        }
    }
"""
